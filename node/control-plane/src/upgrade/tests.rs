//! Tests of rolling upgrades.
