//! Decodes uploads, within a memory limit.

use std::io::Cursor;

use zune_jpeg::zune_core::bytestream::ZCursor;
use zune_jpeg::zune_core::colorspace::ColorSpace;
use zune_jpeg::zune_core::options::DecoderOptions;

use crate::Error;

const MAX_SIDE: usize = 12_000;
const MAX_BYTES: usize = 256 << 20;

/// Rows of pixels with 8 bits for each channel: gray or RGB, optionally followed by alpha.
pub struct Image {
    pub width: usize,
    pub height: usize,
    pub channels: usize,
    pub samples: Vec<u8>,
}

impl Image {
    fn allocate(width: usize, height: usize, channels: usize) -> Result<Self, Error> {
        if width == 0 || height == 0 {
            return Err(Error::Empty);
        }
        if width.max(height) > MAX_SIDE || width * height * channels > MAX_BYTES {
            return Err(Error::TooLarge { width, height });
        }
        Ok(Self { width, height, channels, samples: vec![0; width * height * channels] })
    }
}

/// Decodes an image, or the first frame of an animation.
pub fn decode(file: &[u8]) -> Result<Image, Error> {
    match file {
        [0xff, 0xd8, 0xff, ..] => jpeg(file),
        [0x89, b'P', b'N', b'G', ..] => png(file),
        [b'G', b'I', b'F', b'8', ..] => gif(file),
        [b'R', b'I', b'F', b'F', ..] => webp(file),
        _ => Err(Error::UnknownFormat),
    }
}

fn jpeg(file: &[u8]) -> Result<Image, Error> {
    let options =
        DecoderOptions::default().set_strict_mode(false).jpeg_set_out_colorspace(ColorSpace::RGB);
    let mut decoder = zune_jpeg::JpegDecoder::new_with_options(ZCursor::new(file), options);
    decoder.decode_headers()?;
    let (width, height) = decoder.dimensions().ok_or(Error::Empty)?;
    let mut image = Image::allocate(width, height, 3)?;
    decoder.decode_into(&mut image.samples)?;
    Ok(image)
}

fn png(file: &[u8]) -> Result<Image, Error> {
    let mut decoder = png::Decoder::new(Cursor::new(file));
    decoder.set_transformations(png::Transformations::normalize_to_color8());
    let mut reader = decoder.read_info()?;
    let (width, height) = reader.info().size();
    let channels = reader.output_color_type().0.samples();
    let mut image = Image::allocate(width as usize, height as usize, channels)?;
    reader.next_frame(&mut image.samples)?;
    Ok(image)
}

fn gif(file: &[u8]) -> Result<Image, Error> {
    let mut options = gif::DecodeOptions::new();
    options.set_color_output(gif::ColorOutput::RGBA);
    let mut decoder = options.read_info(file)?;
    let frame = decoder.next_frame_info()?.ok_or(Error::Empty)?;
    let mut image = Image::allocate(frame.width.into(), frame.height.into(), 4)?;
    decoder.read_into_buffer(&mut image.samples)?;
    Ok(image)
}

fn webp(file: &[u8]) -> Result<Image, Error> {
    let mut decoder = image_webp::WebPDecoder::new(Cursor::new(file))?;
    let (width, height) = decoder.dimensions();
    let channels = if decoder.has_alpha() { 4 } else { 3 };
    let mut image = Image::allocate(width as usize, height as usize, channels)?;
    decoder.read_image(&mut image.samples)?;
    Ok(image)
}
