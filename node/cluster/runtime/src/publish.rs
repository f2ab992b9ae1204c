//! Updates of watched values.

use tokio::sync::watch;

/// Notifies the receivers only if the value has changed, and returns whether it has.
pub fn set_if_different<T: PartialEq>(sender: &watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|known| {
        let differs = *known != value;
        if differs {
            *known = value;
        }
        differs
    })
}
