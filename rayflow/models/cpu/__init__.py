"""CPU kernels, compiled by Numba: see README.md."""
