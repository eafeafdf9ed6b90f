"""Native kernels of the engines, and plain torch functions that compute the same.

The kernels skip zeros, as the chip does. They are written in C because numba is two to three times slower for them
(measured), and has no float16 on a CPU. The same source serves AVX2, AVX-512 and NEON, of which NEON was tested only in
QEMU. Each kernel must give the result of its function in `reference`.

BP and WG of dense 3x3 layers use Winograd's algorithm in FP16, whose error is far below the rounding of the gradients.
A gradient whose sum has no term stays exactly zero, so that the counts hold and Adam gets no noise to amplify.
"""
