"""PyBOINC's own servers, driven step by step or run for real, and requests to them."""
