//! Thumbnails: made by workers, one job for each photo.

use std::io::Cursor;
use std::time::Duration;

use image::codecs::jpeg::JpegEncoder;
use image::{ImageReader, Limits};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::database::{Database, Error};
use crate::jobs::{Job, Jobs, Work};
use crate::{photos, trace};

/// The longest side, in pixels.
const SIDE: u32 = 320;
const QUALITY: u8 = 80;
/// Larger images are not unpacked.
const MAX_SIDE: u32 = 12_000;
const MAX_MEMORY: u64 = 256 << 20;
const PAUSE: Duration = Duration::from_millis(500);
/// How often somebody looks for photos that were forgotten.
const LOOK: Duration = Duration::from_secs(10);

/// Puts the job into the queue; what does not work now is made up for by [`ask_again`].
pub async fn ask_for(database: &Database, jobs: &Jobs, id: &str) {
    if let Err(why) = jobs.ask_for(id).await {
        eprintln!("{id} waits for its thumbnail: {why}");
    } else if let Err(why) = photos::is_asked_for(database, id).await {
        eprintln!("the thumbnail of {id} will be asked for twice: {why}");
    }
}

/// Asks for the thumbnails of photos whose upload was cut off before it did.
pub async fn ask_again(database: &Database, jobs: &Jobs) {
    loop {
        sleep(LOOK).await;
        match photos::forgotten(database).await {
            Ok(ids) => {
                for id in ids {
                    ask_for(database, jobs, &id).await;
                }
            }
            Err(why) => eprintln!("photos without a thumbnail were not found: {why}"),
        }
    }
}

/// Makes thumbnails until SIGTERM comes; the one that was begun is finished.
pub async fn work(database: &Database, queue: &str) -> Result<(), String> {
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let busy = Mutex::new(());
    let serving = async {
        loop {
            let ended = serve(database, queue, &busy).await;
            eprintln!("the queue cannot be reached: {ended}");
            sleep(PAUSE).await;
        }
    };
    let stopping = async {
        terminate.recv().await;
        busy.lock().await
    };
    tokio::select! {
        never = serving => never,
        _idle = stopping => Ok(()),
    }
}

/// Takes jobs until the connection ends; says why it did. `busy` is locked during each job.
async fn serve(database: &Database, queue: &str, busy: &Mutex<()>) -> String {
    let mut work = match Work::begin(queue).await {
        Ok(work) => work,
        Err(error) => return error.to_string(),
    };
    println!("waiting for photos");
    while let Some(job) = work.next().await {
        let _busy = busy.lock().await;
        let done = match job {
            Ok(job) => trace::within(job.trace(), finish(database, job)).await,
            Err(error) => return error.to_string(),
        };
        if let Err(why) = done {
            return why;
        }
    }
    "the connection ended".to_owned()
}

async fn finish(database: &Database, job: Job) -> Result<(), String> {
    if let Some(id) = job.photo() {
        make(database, id).await.map_err(|error| error.to_string())?;
    }
    job.done().await.map_err(|error| error.to_string())
}

async fn make(database: &Database, id: &str) -> Result<(), Error> {
    // The photo may have been deleted meanwhile.
    let Some((_, whole)) = photos::image(database, id).await? else { return Ok(()) };
    let small = tokio::task::spawn_blocking(move || shrink(&whole)).await;
    match small {
        Ok(Ok(small)) => photos::put_thumbnail(database, id, &small).await,
        Ok(Err(error)) => {
            println!("{id} has no thumbnail: {error}");
            Ok(())
        }
        Err(error) => {
            println!("{id} has no thumbnail: {error}");
            Ok(())
        }
    }
}

/// A small JPEG of an image.
fn shrink(whole: &[u8]) -> Result<Vec<u8>, image::ImageError> {
    let mut reader = ImageReader::new(Cursor::new(whole)).with_guessed_format()?;
    let mut limits = Limits::default();
    limits.max_image_width = Some(MAX_SIDE);
    limits.max_image_height = Some(MAX_SIDE);
    limits.max_alloc = Some(MAX_MEMORY);
    reader.limits(limits);
    let small = reader.decode()?.thumbnail(SIDE, SIDE).into_rgb8();
    let mut jpeg = Vec::new();
    JpegEncoder::new_with_quality(&mut jpeg, QUALITY).encode_image(&small)?;
    Ok(jpeg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thumbnail_is_small_and_keeps_the_shape() {
        let whole = image::RgbImage::from_fn(1000, 500, |x, _| image::Rgb([(x / 4) as u8, 90, 9]));
        let mut png = Vec::new();
        let format = image::ImageFormat::Png;
        whole.write_to(&mut Cursor::new(&mut png), format).expect("an image can be written");
        let small = shrink(&png).expect("a thumbnail");
        assert_eq!(photos::media_type(&small), Some("image/jpeg"));
        let small = image::load_from_memory(&small).expect("an image");
        assert_eq!((small.width(), small.height()), (SIDE, SIDE / 2));
    }

    #[test]
    fn what_is_no_image_has_none() {
        assert!(shrink(b"\x89PNG\r\n\x1a\n and nothing else").is_err());
    }
}
