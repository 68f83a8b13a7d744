"""A vector of float32 lanes for Numba kernels. LLVM maps it to the processor's SIMD registers.

Numba's own vectorizer cannot keep a matrix product's accumulators in registers, and has no vector `exp`. Arrays are
flat, and hold float32, or bfloat16 as int16. No index is checked.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from typing import Any

from llvmlite import ir
from numba import config, types
from numba.core.cgutils import get_or_insert_function
from numba.core.codegen import get_host_cpu_features
from numba.extending import intrinsic, models, overload, register_model

_FEATURES = get_host_cpu_features() if config.CPU_FEATURES is None else config.CPU_FEATURES
LANES = 32 if "+avx512f" in _FEATURES else 16
"""Two registers of AVX-512 or AVX2, or four of NEON."""

_FLOATS = ir.VectorType(ir.FloatType(), LANES)
_INTS = ir.VectorType(ir.IntType(32), LANES)
_SHORTS = ir.VectorType(ir.IntType(16), LANES)
_EXP_UNDERFLOW = -87.0
_LN2_HIGH = 355 / 512
"""Its products with small integers are exact in float32."""


class _Vector(types.Type):
    pass


VECTOR = _Vector(f"float32x{LANES}")


@register_model(_Vector)
class _VectorModel(models.PrimitiveModel):
    def __init__(self, manager: Any, kind: Any) -> None:
        super().__init__(manager, kind, _FLOATS)


def _call(
    builder: Any, name: str, *arguments: Any, returns: Any = _FLOATS, flags: tuple[str, ...] = ()
) -> Any:
    kind = ir.FunctionType(returns, [each.type for each in arguments])
    function = get_or_insert_function(builder.module, kind, f"llvm.{name}.v{LANES}f32")
    return builder.call(function, arguments, fastmath=flags)


def _address(context: Any, builder: Any, array: Any, values: Any) -> Any:
    start = builder.gep(context.make_array(array)(context, builder, values[0]).data, [values[1]])
    return builder.bitcast(start, (_FLOATS if array.dtype == types.float32 else _SHORTS).as_pointer())


def _from_bfloat16(builder: Any, bits: Any) -> Any:
    return builder.bitcast(builder.shl(builder.zext(bits, _INTS), _INTS(16)), _FLOATS)


def _to_bfloat16(builder: Any, vector: Any) -> Any:
    """Rounds to nearest, ties to even."""
    bits = builder.bitcast(vector, _INTS)
    half = builder.add(builder.and_(builder.lshr(bits, _INTS(16)), _INTS(1)), _INTS(0x7FFF))
    return builder.trunc(builder.lshr(builder.add(bits, half), _INTS(16)), _SHORTS)


@intrinsic
def load(_: Any, array: Any, index: Any) -> Any:
    """`array[index : index + LANES]`."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        found = builder.load(_address(context, builder, array, values), align=2)
        return found if array.dtype == types.float32 else _from_bfloat16(builder, found)

    return VECTOR(array, types.intp), generate


@intrinsic
def store(_: Any, array: Any, index: Any, vector: Any) -> Any:
    """`array[index : index + LANES] = vector`."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> None:
        stored = values[2] if array.dtype == types.float32 else _to_bfloat16(builder, values[2])
        builder.store(stored, _address(context, builder, array, values), align=2)

    return types.void(array, types.intp, VECTOR), generate


@intrinsic
def prefetch(_: Any, array: Any, index: Any) -> Any:
    """Start to fetch `array[index : index + LANES]` into the L2 cache. The index may be out of bounds."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> None:
        integer, pointer = ir.IntType(32), ir.IntType(8).as_pointer()
        kind = ir.FunctionType(ir.VoidType(), [pointer, integer, integer, integer])
        function = get_or_insert_function(builder.module, kind, "llvm.prefetch.p0")
        start = builder.bitcast(_address(context, builder, array, values), pointer)
        for line in range(0, LANES * array.dtype.bitwidth // 8, 64):
            builder.call(function, [builder.gep(start, [integer(line)]), integer(0), integer(2), integer(1)])

    return types.void(array, types.intp), generate


@intrinsic
def round_like(_: Any, array: Any, vector: Any) -> Any:
    """The values that `vector` would have in `array`."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        if array.dtype == types.float32:
            return values[1]
        return _from_bfloat16(builder, _to_bfloat16(builder, values[1]))

    return VECTOR(array, VECTOR), generate


@intrinsic
def broadcast(_: Any, scalar: Any) -> Any:
    """`scalar` in every lane."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        first = builder.insert_element(_FLOATS(None), values[0], ir.IntType(32)(0))
        return builder.shuffle_vector(first, first, _INTS(None))

    return VECTOR(types.float32), generate


@intrinsic
def where_less(_: Any, left: Any, right: Any, then: Any, otherwise: Any) -> Any:
    """`np.where(left < right, then, otherwise)`."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        return builder.select(builder.fcmp_ordered("<", *values[:2]), *values[2:])

    return VECTOR(VECTOR, VECTOR, VECTOR, VECTOR), generate


@intrinsic
def reduce_sum(_: Any, vector: Any) -> Any:
    """The sum of the lanes."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        zero = ir.FloatType()(0)
        return _call(builder, "vector.reduce.fadd", zero, *values, returns=zero.type, flags=("reassoc",))

    return types.float32(VECTOR), generate


@intrinsic
def reduce_max(_: Any, vector: Any) -> Any:
    """The largest lane. No lane may be NaN."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        return _call(builder, "vector.reduce.fmax", *values, returns=ir.FloatType(), flags=("nnan",))

    return types.float32(VECTOR), generate


@intrinsic
def exp(_: Any, vector: Any) -> Any:
    """For x <= 0: 2^n e^r with x = n ln 2 + r, and a Taylor series for e^r."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        (x,) = values
        # Adding 1.5 * 2^23 rounds to an integer, and leaves it in the low bits. 127 is the exponent's bias.
        shift = _FLOATS(1.5 * 2**23 + 127)
        shifted = _call(builder, "fmuladd", x, _FLOATS(1 / math.log(2)), shift)
        n = builder.fsub(shifted, shift)
        rest = _call(builder, "fmuladd", n, _FLOATS(-_LN2_HIGH), x)
        rest = _call(builder, "fmuladd", n, _FLOATS(_LN2_HIGH - math.log(2)), rest)
        series = _FLOATS(1 / math.factorial(7))
        for order in reversed(range(7)):
            series = _call(builder, "fmuladd", series, rest, _FLOATS(1 / math.factorial(order)))
        power = builder.bitcast(builder.shl(builder.bitcast(shifted, _INTS), _INTS(23)), _FLOATS)
        is_zero = builder.fcmp_ordered("<", x, _FLOATS(_EXP_UNDERFLOW))
        return builder.select(is_zero, _FLOATS(0), builder.fmul(series, power))

    return VECTOR(VECTOR), generate


def _define(symbol: Callable[..., Any], instruction: str) -> None:
    @intrinsic
    def operation(_: Any, left: Any, right: Any) -> Any:
        def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
            return getattr(builder, instruction)(*values, flags=("contract",))  # a * b + c becomes one FMA

        return VECTOR(VECTOR, VECTOR), generate

    overload(symbol)(lambda a, b: (lambda a, b: operation(a, b)) if a == b == VECTOR else None)


_define(operator.add, "fadd")
_define(operator.iadd, "fadd")
_define(operator.sub, "fsub")
_define(operator.mul, "fmul")
_define(operator.truediv, "fdiv")
