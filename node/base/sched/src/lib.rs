//! Scheduling under overload: CPU and I/O priorities, and timeouts that adapt to the delay
//! that remains. `docs/design/overload.md` explains the design.
//!
//! [`DelayEstimate`] and [`Backoff`] are pure. Priorities and [`allowance`] are process-wide,
//! and have no effect until the program calls [`Priority::acquire`] and runs [`monitor`], so
//! simulations and library tests are not influenced by the load of the machine.

mod backoff;
mod batching;
mod cgroup;
mod delay;
mod monitor;
mod priority;
mod saturation;
mod sys;
mod threads;
mod ticks;
mod timers;

pub use backoff::Backoff;
pub use batching::count_request;
pub use cgroup::unified_cgroup;
pub use delay::{DelayEstimate, MAX_ALLOWANCE};
pub use monitor::{allowance, monitor, scheduling_delay, stretch};
pub use priority::{Priority, enter_app_class, is_prioritized};
pub use saturation::saturation_tick;
pub use threads::{blocking, core_runtime, raise_io_thread, raise_thread};
pub use ticks::{tick, tick_after, tick_within};
pub use timers::sleep_until;
