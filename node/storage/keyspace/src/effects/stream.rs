//! The edits of streams and their consumer groups.

use super::Edit;
use crate::stream::{Fields, GroupMut, Stream, StreamId};

pub(super) fn encode(stream: &Stream, out: &mut Vec<u8>) {
    stream.log().iter().for_each(|(id, fields)| Edit::Append(id, fields.0).encode(out));
    Edit::SetHistory(stream.log().history()).encode(out);
    for (group, state) in stream.groups() {
        Edit::AddGroup(group, state.last_id(), state.entries_read()).encode(out);
        for (name, consumer) in state.consumers() {
            Edit::TouchConsumer(group, name, consumer.seen_at).encode(out);
        }
        for (id, pending) in state.pending(StreamId::MIN, StreamId::MAX) {
            let (delivered_at, deliveries) = (pending.delivered_at, pending.deliveries);
            let consumer = &*pending.consumer;
            Edit::Assign { group, id, consumer, delivered_at, deliveries }.encode(out);
        }
    }
}

/// Returns false if the edit cannot have been made to this stream.
pub(super) fn apply(stream: &mut Stream, edit: Edit) -> bool {
    match edit {
        Edit::Append(id, fields) => stream.append(id, Fields(fields)),
        Edit::SetHistory(history) => stream.set_history(history),
        Edit::RemoveEntry(id) => return stream.remove(id),
        Edit::AddGroup(group, id, read) => return stream.add_group(group, id, read),
        Edit::RemoveGroup(group) => return stream.remove_group(group),
        Edit::SetPosition(group, ..)
        | Edit::TouchConsumer(group, ..)
        | Edit::RemoveConsumer(group, _)
        | Edit::Assign { group, .. }
        | Edit::Acknowledge(group, _) => {
            return stream.edit_group(group, |_, group| apply_to_group(group, edit)) == Some(true);
        }
        _ => return false,
    }
    true
}

fn apply_to_group(group: &mut GroupMut, edit: Edit) -> bool {
    match edit {
        Edit::SetPosition(_, id, read) => group.set_position(id, read),
        Edit::TouchConsumer(_, name, at) => _ = group.touch_consumer(name, at),
        Edit::RemoveConsumer(_, name) => return group.remove_consumer(name).is_some(),
        Edit::Assign { id, consumer, delivered_at, deliveries, .. } => {
            return group.assign(id, consumer, delivered_at, deliveries);
        }
        Edit::Acknowledge(_, id) => return group.acknowledge(id),
        _ => return false,
    }
    true
}
