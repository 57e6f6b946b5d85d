"""The tools behind ``make quick``, ``make flakes`` and the measurement of coverage."""
