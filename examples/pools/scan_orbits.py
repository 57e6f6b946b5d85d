"""Scan starting speeds of a satellite, with a progress bar of tqdm."""

from tqdm import tqdm

from pyboinc import ProcessPoolExecutor

STEP = 0.001


def farthest(speed):
    """How far from its planet a satellite comes that starts at distance 1 with this speed."""
    x, y, u, v = 1.0, 0.0, 0.0, speed
    most = 1.0
    for _ in range(20_000):
        r = (x * x + y * y) ** 0.5
        u, v = u - STEP * x / r**3, v - STEP * y / r**3
        x, y = x + STEP * u, y + STEP * v
        most = max(most, r)
    return most


if __name__ == "__main__":
    speeds = [1 + n / 100 for n in range(30)]
    with ProcessPoolExecutor() as pool:
        distances = list(tqdm(pool.map(farthest, speeds), total=len(speeds)))
    for n in range(0, len(speeds), 10):
        print(f"speed {speeds[n]:.2f}: as far as {distances[n]:.3f}")
