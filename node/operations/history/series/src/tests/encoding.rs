use proptest::prelude::*;

use super::*;
use crate::exposition::{Line, parse};
use crate::frame::Merge;
use crate::{Frame, FrameError, Header, Tier};

fn empty() -> Frame {
    Frame::new(Header { tier: Tier::Day, origin: NodeId(7), start_ms: 60_000, covered_ms: 9 }, "n1")
}

/// Files outlive upgrades, and nodes of different versions exchange frames.
#[test]
fn the_stored_format_is_stable() {
    let mut frame = empty();
    frame.add("lag\0app\0a", Merge::Max, &[3.0, 0.5, 0.0]);
    let bytes =
        b"\x01\x01\x07\xe0\xd4\x03\x09\x02n1\x09lag\0app\0a\x05\x06\x01\0\0\0\0\0\0\xe0\x3f";
    assert_eq!(frame.encode(), bytes);
    assert_eq!(Frame::decode(&[2, 0]), Err(FrameError::Version(2)));
    assert_eq!(Frame::decode(&bytes[..bytes.len() - 1]), Err(FrameError::Truncated));
}

#[test]
fn a_page_is_parsed_line_by_line() {
    let page = "# HELP up Is it up?\n# TYPE up gauge\n# note\nup{a=\"1\nup 2\n{} 3\nup x\n";
    let lines = Vec::from_iter(parse(page));
    assert_eq!(lines[0], Line::Help { name: "up", text: "Is it up?" });
    assert_eq!(lines[1], Line::Type { name: "up", kind: "gauge" });
    assert!(matches!(&lines[2..], [Line::Sample(it)] if it.name == "up" && it.value == 2.0));
}

proptest! {
    #![proptest_config(cases(128))]

    #[test]
    fn a_frame_survives_encoding_and_damage_never_panics(
        cells in prop::collection::vec(("\\PC{0,9}", prop::collection::vec(
            prop_oneof![-1e30..1e30_f64, (0..u64::MAX).prop_map(|it| (it >> (it % 64)) as f64)],
            0..5,
        )), 0..5),
        (position, byte) in any::<(prop::sample::Index, u8)>(),
    ) {
        let mut frame = empty();
        cells.iter().for_each(|(key, values)| frame.add(key, Merge::Add, values));
        let mut bytes = frame.encode();
        prop_assert_eq!(Frame::decode(&bytes), Ok(frame));
        *position.get_mut(&mut bytes) = byte;
        if let Ok(damaged) = Frame::decode(&bytes) {
            prop_assert_eq!(Frame::decode(&damaged.encode()), Ok(damaged));
        }
    }

    #[test]
    fn any_label_value_survives_escaping(value in "[\"\\\\\nn{},= \r\0é]{0,12}") {
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let page = format!("m{{a=\"{escaped}\",b=\"2\"}} 1\n");
        let lines = Vec::from_iter(parse(&page));
        let [Line::Sample(sample)] = &lines[..] else { panic!("{lines:?}") };
        prop_assert_eq!((sample.label("a"), sample.label("b")), (Some(&*value), Some("2")));
    }
}
