//! Photos of accounts. An image is in the bucket, unless its row holds it.

use bytes::Bytes;

use crate::accounts::random_id;
use crate::bucket::Bucket;
use crate::database::{Database, Error};
use crate::trace::commented;

const SHOWN: i64 = 100;

pub struct Photo {
    pub id: String,
    pub caption: String,
    pub created: String,
    pub has_thumbnail: bool,
}

pub struct Upload {
    pub caption: String,
    pub media_type: &'static str,
    pub image: Bytes,
}

/// The type of an image by how it begins, whatever the browser says.
pub fn media_type(image: &[u8]) -> Option<&'static str> {
    match image {
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [0x89, b'P', b'N', b'G', 0x0d, 0x0a, 0x1a, 0x0a, ..] => Some("image/png"),
        [b'G', b'I', b'F', b'8', ..] => Some("image/gif"),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => Some("image/webp"),
        _ => None,
    }
}

fn key(id: &str) -> String {
    format!("photos/{}", id.to_ascii_lowercase())
}

/// Keeps a photo, and with it the note that its thumbnail is still to be asked for. So one
/// is made even if this process ends before it has asked.
pub async fn add(
    database: &Database,
    bucket: Option<&Bucket>,
    account: &str,
    upload: Upload,
) -> Result<String, Error> {
    let id = random_id();
    let Upload { caption, media_type, image } = upload;
    // The object comes first, so that no row refers to a missing one.
    if let Some(bucket) = bucket {
        bucket.put(&key(&id), media_type, image.clone()).await?;
    }
    let image: Option<&[u8]> = bucket.is_none().then_some(&image[..]);
    database
        .run(async |client| {
            let insert = "INSERT INTO photos (id, account, caption, media_type, image) \
                          VALUES ($1::text::uuid, $2::text::uuid, $3, $4, $5) \
                          ON CONFLICT (id) DO NOTHING";
            let note = "INSERT INTO photos_to_ask_for (photo) VALUES ($1::text::uuid) \
                        ON CONFLICT (photo) DO NOTHING";
            let both = client.0.transaction().await?;
            both.execute(&*commented(insert), &[&id, &account, &caption, &media_type, &image])
                .await?;
            both.execute(note, &[&id]).await?;
            both.commit().await
        })
        .await?;
    Ok(id)
}

/// Photos whose thumbnail nobody has asked for, though there was time to.
pub async fn forgotten(database: &Database) -> Result<Vec<String>, Error> {
    let rows = database
        .run(async |client| {
            let select = "SELECT photo::text FROM photos_to_ask_for \
                          WHERE since < now() - interval '20 seconds' ORDER BY since LIMIT $1";
            client.query(select, &[&SHOWN]).await
        })
        .await?;
    Ok(rows.into_iter().map(|row| row.get(0)).collect())
}

/// The job of its thumbnail is safe in the queue.
pub async fn is_asked_for(database: &Database, id: &str) -> Result<(), Error> {
    let delete = "DELETE FROM photos_to_ask_for WHERE photo = $1::text::uuid";
    database.run(async |client| client.execute(delete, &[&id]).await).await?;
    Ok(())
}

pub async fn of_account(database: &Database, account: &str) -> Result<Vec<Photo>, Error> {
    let rows = database
        .run(async |client| {
            let select = "SELECT id::text, caption, created::text, \
                          EXISTS (SELECT 1 FROM thumbnails WHERE photo = photos.id) FROM photos \
                          WHERE account = $1::text::uuid ORDER BY created DESC, id LIMIT $2";
            client.query(select, &[&account, &SHOWN]).await
        })
        .await?;
    let photo = |row: tokio_postgres::Row| Photo {
        id: row.get(0),
        caption: row.get(1),
        created: row.get(2),
        has_thumbnail: row.get(3),
    };
    Ok(rows.into_iter().map(photo).collect())
}

/// The image and its type, if there is such a photo.
pub async fn image(
    database: &Database,
    bucket: Option<&Bucket>,
    id: &str,
) -> Result<Option<(String, Vec<u8>)>, Error> {
    let found = database
        .run(async |client| {
            let select = "SELECT media_type, image FROM photos WHERE id = $1::text::uuid";
            client.query_opt(select, &[&id]).await
        })
        .await?;
    let Some(row) = found else { return Ok(None) };
    let image = match (row.get::<_, Option<Vec<u8>>>(1), bucket) {
        (Some(image), _) => Some(image),
        // The photo may have been deleted since the query.
        (None, Some(bucket)) => bucket.get(&key(id)).await?.map(Vec::from),
        (None, None) => return Err(Error::Bucket("FILES_BUCKET is not set".to_owned())),
    };
    Ok(image.map(|image| (row.get(0), image)))
}

/// The small image, a JPEG, if it was made.
pub async fn thumbnail(database: &Database, id: &str) -> Result<Option<Vec<u8>>, Error> {
    let found = database
        .run(async |client| {
            let select = "SELECT image FROM thumbnails WHERE photo = $1::text::uuid";
            client.query_opt(select, &[&id]).await
        })
        .await?;
    Ok(found.map(|row| row.get(0)))
}

/// Keeps a thumbnail; nothing happens where the photo is gone or has one.
pub async fn put_thumbnail(database: &Database, id: &str, image: &[u8]) -> Result<(), Error> {
    let insert = "INSERT INTO thumbnails (photo, image) SELECT id, $2 FROM photos \
                  WHERE id = $1::text::uuid ON CONFLICT (photo) DO NOTHING";
    database.run(async |client| client.execute(insert, &[&id, &image]).await).await?;
    Ok(())
}

pub async fn remove(
    database: &Database,
    bucket: Option<&Bucket>,
    account: &str,
    id: &str,
) -> Result<(), Error> {
    let delete = "DELETE FROM photos WHERE id = $1::text::uuid AND account = $2::text::uuid";
    database.run(async |client| client.execute(delete, &[&id, &account]).await).await?;
    let Some(bucket) = bucket else { return Ok(()) };
    // The row remains if it belongs to another account. The number of deleted rows does not show
    // that, because it is also zero after a retry.
    let select = "SELECT 1 FROM photos WHERE id = $1::text::uuid";
    match database.run(async |client| client.query_opt(select, &[&id]).await).await? {
        Some(_) => Ok(()),
        None => bucket.delete(&key(id)).await,
    }
}
