"""Compares contenders on a machine whose speed changes during a run."""

import statistics
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

Contender = TypeVar("Contender")
Sample = TypeVar("Sample")


def take_turns(contenders: Sequence[Contender], rounds: int, measure: Callable[[Contender], Sample]) -> list[list[Sample]]:
    """The samples of each contender. Every second round is reversed, so that no contender is always first."""
    samples: list[list[Sample]] = [[] for _ in contenders]
    for number in range(rounds):
        for it, own in list(zip(contenders, samples))[:: -1 if number % 2 else 1]:
            own.append(measure(it))
    return samples


def paired_ratio(first: Iterable[float], second: Iterable[float]) -> str:
    """The median and the range of the ratios within each round."""
    ratios = [one / other for one, other in zip(first, second, strict=True)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
