//! Turns a JPEG, PNG, GIF or WebP image into a small JPEG.
//!
//! This is a crate of its own so that a release build optimizes the pixel loops without
//! spending time on the rest of the example.

mod decode;
#[cfg(test)]
mod tests;

use decode::Image;

/// The longest side of a thumbnail, in pixels.
const SIDE: u16 = 320;
const QUALITY: u8 = 80;

/// Why an image has no thumbnail.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the file is not a JPEG, PNG, GIF or WebP image")]
    UnknownFormat,
    #[error("the image has no pixels")]
    Empty,
    #[error("an image of {width} x {height} pixels is too large to decode")]
    TooLarge { width: usize, height: usize },
    #[error("invalid JPEG: {0}")]
    Jpeg(#[from] zune_jpeg::errors::DecodeErrors),
    #[error("invalid PNG: {0}")]
    Png(#[from] png::DecodingError),
    #[error("invalid GIF: {0}")]
    Gif(#[from] gif::DecodingError),
    #[error("invalid WebP: {0}")]
    WebP(#[from] image_webp::DecodingError),
    #[error("cannot encode the thumbnail: {0}")]
    Encode(#[from] jpeg_encoder::EncodingError),
}

/// Returns a JPEG with the image's aspect ratio and a longest side of 320 pixels.
///
/// # Errors
/// The file is not a valid image, or is too large.
pub fn thumbnail(file: &[u8]) -> Result<Vec<u8>, Error> {
    let image = decode::decode(file)?;
    let longest = image.width.max(image.height);
    let scale = |side: usize| {
        let scaled = (side * usize::from(SIDE) + longest / 2) / longest;
        u16::try_from(scaled).unwrap_or(SIDE).max(1)
    };
    let (width, height) = (scale(image.width), scale(image.height));
    let rgb = resize(&image, width.into(), height.into());
    let mut jpeg = Vec::new();
    let encoder = jpeg_encoder::Encoder::new(&mut jpeg, QUALITY);
    encoder.encode(&rgb, width, height, jpeg_encoder::ColorType::Rgb)?;
    Ok(jpeg)
}

/// A box filter: each RGB pixel is the mean of the source pixels that it covers.
fn resize(image: &Image, width: usize, height: usize) -> Vec<u8> {
    let covered = |index: usize, target: usize, source: usize| {
        let start = index * source / target;
        start..((index + 1) * source / target).max(start + 1)
    };
    // Gray images, with or without alpha, have one color channel.
    let offsets = if image.channels < 3 { [0, 0, 0] } else { [0, 1, 2] };
    let mut rgb = Vec::with_capacity(width * height * 3);
    for y in 0..height {
        let rows = covered(y, height, image.height);
        for x in 0..width {
            let columns = covered(x, width, image.width);
            let mut sums = [0; 3];
            for row in rows.clone() {
                for column in columns.clone() {
                    let at = (row * image.width + column) * image.channels;
                    for (sum, offset) in sums.iter_mut().zip(offsets) {
                        *sum += usize::from(image.samples[at + offset]);
                    }
                }
            }
            let count = rows.len() * columns.len();
            rgb.extend(sums.map(|sum| u8::try_from(sum / count).unwrap_or(u8::MAX)));
        }
    }
    rgb
}
