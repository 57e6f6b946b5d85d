"""Maps sleeping calls over some cores, in rounds; prints the seconds of each round.

python sleeping_rounds.py dask|pyboinc CORES SECONDS,SECONDS,... ...
"""

import sys
import time


def work(number: int, seconds: float) -> int:
    time.sleep(seconds)
    return number


def run_rounds(executor, rounds: list[str]) -> None:
    first = 0
    for text in rounds:
        lengths = list(map(float, text.split(",")))
        numbers = range(first, first + len(lengths))
        first = numbers.stop
        start = time.monotonic()
        assert list(executor.map(work, numbers, lengths)) == list(numbers)
        print(time.monotonic() - start, flush=True)


if __name__ == "__main__":
    library, cores, *rounds = (word for word in sys.argv[1:] if not word.startswith("--"))
    if library == "dask":
        from distributed import Client

        options = {"threads_per_worker": int(cores), "host": "127.0.0.1", "dashboard_address": None}
        with Client(n_workers=1, **options) as client:
            run_rounds(client.get_executor(pure=False), rounds)
    else:
        from pyboinc import ProcessPoolExecutor

        with ProcessPoolExecutor() as pool:
            run_rounds(pool, rounds)
