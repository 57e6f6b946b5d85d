FACTOR = 3


def scaled(number):
    return number * FACTOR
