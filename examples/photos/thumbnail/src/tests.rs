use super::*;

const LEFT: [u8; 3] = [200, 30, 30];
const RIGHT: [u8; 3] = [30, 30, 200];

/// The samples of an image whose left and right halves each have one color.
fn halves(width: usize, height: usize, left: &[u8], right: &[u8]) -> Vec<u8> {
    [left.repeat(width / 2), right.repeat(width - width / 2)].concat().repeat(height)
}

fn png(width: u32, height: u32, color: png::ColorType, samples: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut encoder = png::Encoder::new(&mut file, width, height);
    encoder.set_color(color);
    encoder.write_header().unwrap().write_image_data(samples).unwrap();
    file
}

fn jpeg(color: jpeg_encoder::ColorType, samples: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    jpeg_encoder::Encoder::new(&mut file, 90).encode(samples, 400, 200, color).unwrap();
    file
}

/// The same 400 x 200 picture as JPEG, PNG, GIF and WebP.
fn every_format() -> [Vec<u8>; 4] {
    let rgb = halves(400, 200, &LEFT, &RIGHT);
    let (mut gif, mut webp) = (Vec::new(), Vec::new());
    let frame = gif::Frame::from_indexed_pixels(400, 200, halves(400, 200, &[0], &[1]), None);
    let palette = [LEFT, RIGHT].concat();
    gif::Encoder::new(&mut gif, 400, 200, &palette).unwrap().write_frame(&frame).unwrap();
    let encoder = image_webp::WebPEncoder::new(&mut webp);
    encoder.encode(&rgb, 400, 200, image_webp::ColorType::Rgb8).unwrap();
    [jpeg(jpeg_encoder::ColorType::Rgb, &rgb), png(400, 200, png::ColorType::Rgb, &rgb), gif, webp]
}

#[track_caller]
fn assert_thumbnail(file: &[u8], size: (usize, usize), left: [u8; 3], right: [u8; 3]) {
    let small = thumbnail(file).unwrap();
    assert!(small.starts_with(&[0xff, 0xd8, 0xff]));
    let image = decode::decode(&small).unwrap();
    assert_eq!((image.width, image.height), size);
    let corners = [&image.samples[..3], &image.samples[image.samples.len() - 3..]].concat();
    let mut pairs = corners.iter().zip([left, right].concat());
    assert!(pairs.all(|(got, expected)| got.abs_diff(expected) < 8), "{corners:?}");
}

#[test]
fn every_format_keeps_its_aspect_ratio_and_colors() {
    for file in every_format() {
        assert_thumbnail(&file, (320, 160), LEFT, RIGHT);
    }
}

#[test]
fn gray_images_stay_gray() {
    let gray = jpeg(jpeg_encoder::ColorType::Luma, &halves(400, 200, &[40], &[220]));
    assert_thumbnail(&gray, (320, 160), [40; 3], [220; 3]);
    let tiny = png(2, 4, png::ColorType::GrayscaleAlpha, &halves(2, 4, &[40, 255], &[220, 255]));
    assert_thumbnail(&tiny, (160, 320), [40; 3], [220; 3]);
}

#[test]
fn a_thin_image_keeps_one_row_and_an_oversized_one_is_refused() {
    let thin = |width| png(width, 1, png::ColorType::Rgb, &LEFT.repeat(width as usize));
    assert_thumbnail(&thin(12_000), (320, 1), LEFT, LEFT);
    assert!(matches!(thumbnail(&thin(12_001)), Err(Error::TooLarge { width: 12_001, height: 1 })));
}

#[test]
fn truncated_and_unknown_files_are_errors() {
    for file in every_format() {
        assert!(thumbnail(&file[..24]).is_err());
    }
    assert!(matches!(thumbnail(b"plain text"), Err(Error::UnknownFormat)));
}
