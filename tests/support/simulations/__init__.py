"""Programs and shortcuts for the tests of the simulator."""
