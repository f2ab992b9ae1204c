// The AWS SDK for JavaScript against a bucket, with the variables of `ctl files env`.
const assert = require("node:assert");
const { createRequire } = require("node:module");
const { Readable } = require("node:stream");
const load = createRequire(process.env.NODE_CLIENTS + "/");
const { S3, GetObjectCommand, PutObjectCommand, paginateListObjectsV2 } = load("@aws-sdk/client-s3");
const { Upload } = load("@aws-sdk/lib-storage");
const { getSignedUrl } = load("@aws-sdk/s3-request-presigner");

const { AWS_ENDPOINT_URL: endpoint, FILES_BUCKET: Bucket } = process.env;
const s3 = new S3({ endpoint });
const large = Buffer.alloc(11 << 20, "a pattern of 23 letters");

async function read(Key) {
  const { Body } = await s3.getObject({ Bucket, Key });
  return Buffer.from(await Body.transformToByteArray());
}

function stream(data) {
  const size = 100_000;
  const pieces = Array.from({ length: Math.ceil(data.length / size) });
  return Readable.from(pieces.map((_, index) => data.subarray(index * size, (index + 1) * size)));
}

// The SDK sends a buffer's checksum in a header, and a stream's in an aws-chunked trailer.
async function checksums() {
  const data = large.subarray(0, 250_000);
  for (const ChecksumAlgorithm of ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"]) {
    for (const Body of [data, stream(data)]) {
      const object = { Bucket, Key: `js/${ChecksumAlgorithm}` };
      const put = await s3.putObject({ ...object, Body, ContentLength: data.length, ChecksumAlgorithm });
      const head = await s3.headObject({ ...object, ChecksumMode: "ENABLED" });
      const field = `Checksum${ChecksumAlgorithm}`;
      assert.ok(put[field] && head[field] === put[field] && !head.ContentEncoding);
      assert.ok(data.equals(await read(object.Key)));
    }
  }
}

async function multipart() {
  const params = { Bucket, Key: "js/large", Body: stream(large), Metadata: { owner: "js" } };
  const { ETag, Location } = await new Upload({ client: s3, params }).done();
  assert.match(ETag, /-3"$/);
  assert.equal(Location, `${endpoint}/${Bucket}/js/large`);
  assert.ok(large.equals(await read("js/large")));
  assert.deepEqual((await s3.headObject({ Bucket, Key: "js/large" })).Metadata, { owner: "js" });
}

// The presigner moves metadata into the query, and adds the CRC32 of an empty body.
async function presigned() {
  const object = { Bucket, Key: "js/a b+c&(é)" };
  const put = await getSignedUrl(s3, new PutObjectCommand({ ...object, Metadata: { via: "url" } }));
  assert.equal((await fetch(put, { method: "PUT", body: "from a browser" })).status, 200);
  assert.deepEqual((await s3.headObject(object)).Metadata, { via: "url" });
  const wrong = await getSignedUrl(s3, new PutObjectCommand({ ...object, ChecksumCRC32: "AAAAAQ==" }));
  assert.match(await (await fetch(wrong, { method: "PUT", body: "other" })).text(), /BadDigest/);

  const get = new GetObjectCommand({ ...object, ResponseContentDisposition: 'attachment; filename="a b"' });
  const response = await fetch(await getSignedUrl(s3, get));
  assert.equal(await response.text(), "from a browser");
  assert.equal(response.headers.get("content-disposition"), 'attachment; filename="a b"');
  const expired = await getSignedUrl(s3, get, { expiresIn: 5, signingDate: new Date(Date.now() - 60_000) });
  assert.match(await (await fetch(expired)).text(), /Request has expired/);
}

async function listAndDelete() {
  await s3.copyObject({ Bucket, Key: "js/copy", CopySource: encodeURIComponent(`${Bucket}/js/a b+c&(é)`) });
  const Objects = [];
  for await (const page of paginateListObjectsV2({ client: s3, pageSize: 3 }, { Bucket, Prefix: "js/" })) {
    Objects.push(...page.Contents.map(({ Key }) => ({ Key })));
  }
  assert.equal((await s3.deleteObjects({ Bucket, Delete: { Objects } })).Deleted.length, 8);
  assert.equal((await s3.listObjectsV2({ Bucket, Prefix: "js/" })).KeyCount, 0);
  await assert.rejects(read("js/copy"), { name: "NoSuchKey" });
  await assert.rejects(s3.headObject({ Bucket, Key: "js/copy" }), { name: "NotFound" });
}

async function main() {
  await checksums();
  await multipart();
  await presigned();
  await listAndDelete();
  console.log("@aws-sdk/client-s3", load("@aws-sdk/client-s3/package.json").version);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
