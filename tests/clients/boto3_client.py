"""boto3 against a bucket whose prefix `public/` is public.

Usage: boto3_client.py, with the variables of `ctl files env`, and another app's OTHER_BUCKET
"""

import base64
import hashlib
import http.client
import io
import os
import random
import zlib
from contextlib import contextmanager
from datetime import timedelta
from urllib.parse import urlsplit

import boto3
import urllib3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import ClientError

ENDPOINT, BUCKET = os.environ["AWS_ENDPOINT_URL"], os.environ["FILES_BUCKET"]
OTHER_BUCKET = os.environ["OTHER_BUCKET"]
MIB = 1 << 20
LARGE = random.Random(1).randbytes(11 * MIB)


def client(**options):
    return boto3.client("s3", endpoint_url=ENDPOINT, region_name=os.environ["AWS_REGION"], **options)


s3 = client()
browser = urllib3.PoolManager(retries=False, timeout=60)


def at(key):
    return {"Bucket": BUCKET, "Key": key}


def read(key, **options):
    return s3.get_object(**at(key), **options)["Body"].read()


def b64(digest):
    return base64.b64encode(digest).decode()


@contextmanager
def refused(code):
    try:
        yield
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error.response
    else:
        raise AssertionError(f"expected {code}")


def assert_error(response, status, code):
    assert response.status == status and f"<Code>{code}<" in response.data.decode(), response.data


def buckets():
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == [BUCKET]
    s3.head_bucket(Bucket=BUCKET)
    s3.create_bucket(Bucket=BUCKET, CreateBucketConfiguration={"LocationConstraint": "rung"})
    assert s3.get_bucket_location(Bucket=BUCKET)["LocationConstraint"] == "rung"
    assert "Status" not in s3.get_bucket_versioning(Bucket=BUCKET)
    with refused("AccessDenied"):
        s3.delete_bucket(Bucket=BUCKET)


def objects():
    headers = {"ContentType": "text/plain", "CacheControl": "max-age=5", "Metadata": {"a": "b  c"}}
    etag = s3.put_object(**at("py/a"), Body=b"0123456789", **headers)["ETag"]
    assert etag == f'"{hashlib.md5(b"0123456789").hexdigest()}"'
    head = s3.head_object(**at("py/a"), ChecksumMode="ENABLED")
    assert {name: head[name] for name in headers} == headers and head["ContentLength"] == 10
    assert head["ChecksumCRC32"] == b64(zlib.crc32(b"0123456789").to_bytes(4, "big"))
    s3.put_object(**at("py/empty"), Body=io.BytesIO())
    assert read("py/empty") == b"" and "CacheControl" not in s3.head_object(**at("py/empty"))
    for wanted, data in [("2-4", b"234"), ("8-", b"89"), ("-3", b"789"), ("7-99", b"789")]:
        assert read("py/a", Range=f"bytes={wanted}") == data
    modified = head["LastModified"]
    for code, options in [
        ("InvalidRange", {"Range": "bytes=10-"}),
        ("304", {"IfNoneMatch": etag}),
        ("304", {"IfModifiedSince": modified}),
        ("PreconditionFailed", {"IfMatch": '"x"'}),
        ("PreconditionFailed", {"IfUnmodifiedSince": modified - timedelta(seconds=1)}),
    ]:
        with refused(code):
            read("py/a", **options)
    for condition in [{"IfNoneMatch": "*"}, {"IfMatch": '"x"'}]:
        with refused("PreconditionFailed"):
            s3.put_object(**at("py/a"), Body=b"lost", **condition)
        with refused("PreconditionFailed"):
            s3.copy_object(**at("py/a"), CopySource=at("py/empty"), **condition)
    s3.copy_object(**at("py/b"), CopySource=at("py/a"), CopySourceIfMatch=etag)
    assert (read("py/b"), s3.head_object(**at("py/b"))["Metadata"]) == (b"0123456789", {"a": "b  c"})
    s3.copy_object(**at("py/b"), CopySource=at("py/b"), MetadataDirective="REPLACE", Metadata={"d": "e"})
    assert s3.head_object(**at("py/b"))["Metadata"] == {"d": "e"}
    s3.put_object(**at("py/a"), Body=b"new", IfMatch=etag, ChecksumAlgorithm="SHA256")
    assert read("py/a") == b"new"
    for _ in range(2):
        s3.delete_object(**at("py/a"))
    with refused("NoSuchKey"):
        read("py/a")


def listings():
    names = ["a b", "a+b", "a%2Bb", "d/", "d//e", "d/../f", "e/1", "<&>\"'", " x ", "\r\n\t", "é/日本"]
    keys = sorted((f"list/{name}" for name in [*names, "\x01"]), key=str.encode)
    for key in keys:
        s3.put_object(**at(key), Body=key.encode())
        assert read(key) == key.encode()
    for operation in ["list_objects", "list_objects_v2"]:
        for delimiter, groups in [("", []), ("/", ["list/d/", "list/e/", "list/é/"])]:
            query = {"Prefix": "list/", "Delimiter": delimiter, "PaginationConfig": {"PageSize": 2}}
            found = s3.get_paginator(operation).paginate(Bucket=BUCKET, **query).build_full_result()
            assert [group["Prefix"] for group in found.get("CommonPrefixes", [])] == groups
            ungrouped = [key for key in keys if not key.startswith(tuple(groups))]
            assert [entry["Key"] for entry in found["Contents"]] == ungrouped
    assert s3.list_objects_v2(Bucket=BUCKET, Prefix="list/", StartAfter=keys[-2])["KeyCount"] == 1
    # XML cannot express this key.
    s3.delete_object(**at(keys.pop(0)))
    deleted = s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key in keys]})
    assert [entry["Key"] for entry in deleted["Deleted"]] == keys
    assert s3.list_objects_v2(Bucket=BUCKET, Prefix="list/")["KeyCount"] == 0


def multipart():
    transfer = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)
    s3.upload_fileobj(io.BytesIO(LARGE), BUCKET, "py/large", Config=transfer)
    s3.copy(at("py/large"), BUCKET, "py/copy", Config=transfer)
    copy = io.BytesIO()
    s3.download_fileobj(BUCKET, "py/copy", copy, Config=transfer)
    assert copy.getvalue() == LARGE and s3.head_object(**at("py/copy"))["ETag"].endswith('-3"')

    keys = ["up/a", "up/a", "up/d/1", "up/d/2", "up/z"]
    uploads = [{**at(key), "UploadId": s3.create_multipart_upload(**at(key))["UploadId"]} for key in keys]
    query = {"Prefix": "up/", "Delimiter": "/", "PaginationConfig": {"PageSize": 1}}
    found = s3.get_paginator("list_multipart_uploads").paginate(Bucket=BUCKET, **query).build_full_result()
    assert [upload["Key"] for upload in found["Uploads"]] == ["up/a", "up/a", "up/z"]
    assert found["CommonPrefixes"] == [{"Prefix": "up/d/"}]
    upload = uploads[0]
    for number in [1, 2]:
        s3.upload_part(**upload, PartNumber=number, Body=b"small")
    pages = s3.get_paginator("list_parts").paginate(**upload, PaginationConfig={"PageSize": 1})
    parts = [{"PartNumber": part["PartNumber"], "ETag": part["ETag"]} for part in pages.search("Parts")]
    for code, listed in [
        ("EntityTooSmall", parts),
        ("InvalidPartOrder", parts[::-1]),
        ("InvalidPart", [{"PartNumber": 1, "ETag": '"x"'}]),
    ]:
        with refused(code):
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": listed})
    oversized_part(upload)
    assert len(s3.list_parts(**upload)["Parts"]) == 2
    for upload in uploads:
        s3.abort_multipart_upload(**upload)
    with refused("NoSuchUpload"):
        s3.upload_part(**upload, PartNumber=1, Body=b"late")
    assert s3.list_objects_v2(Bucket=BUCKET, Prefix="up/")["KeyCount"] == 0


def oversized_part(upload):
    url = urlsplit(s3.generate_presigned_url("upload_part", {**upload, "PartNumber": 3}))
    connection = http.client.HTTPConnection(url.netloc, timeout=60)
    connection.request("PUT", f"{url.path}?{url.query}", headers={"Content-Length": str((5 << 30) + 1)})
    response = connection.getresponse()
    assert response.status == 400 and b"EntityTooLarge" in response.read()


def presigned_and_public():
    md5 = b64(hashlib.md5(b"direct").digest())
    url = s3.generate_presigned_url("put_object", {**at("py/d i+r"), "ContentMD5": md5})
    assert_error(browser.request("PUT", url, body=b"forged", headers={"Content-MD5": md5}), 400, "BadDigest")
    copying = {"Content-MD5": md5, "x-amz-copy-source": f"{BUCKET}/py/b"}
    assert_error(browser.request("PUT", url, headers=copying), 403, "AccessDenied")
    assert browser.request("PUT", url, body=b"direct", headers={"Content-MD5": md5}).status == 200
    url = s3.generate_presigned_url("get_object", {**at("py/d i+r"), "ResponseContentType": "a/b; c=d"})
    response = browser.request("GET", url)
    assert (response.data, response.headers["Content-Type"]) == (b"direct", "a/b; c=d")
    assert_error(browser.request("GET", url.replace("d%20i%2Br", "b")), 403, "SignatureDoesNotMatch")
    url = client(config=Config(signature_version="s3")).generate_presigned_url("get_object", at("py/b"))
    assert_error(browser.request("GET", url), 400, "InvalidRequest")

    for key, is_public in [("public/p", True), ("py/p", False)]:
        s3.put_object(**at(key), Body=b"p", ACL="public-read")
        assert browser.request("GET", f"{ENDPOINT}/{BUCKET}/{key}").status == (200 if is_public else 403)
        acl = s3.get_object_acl(**at(key))
        assert any(grant["Grantee"]["Type"] == "Group" for grant in acl["Grants"]) == is_public
        s3.put_object_acl(**at(key), AccessControlPolicy={"Owner": acl["Owner"], "Grants": acl["Grants"]})
    with refused("AccessControlListNotSupported"):
        s3.put_object_acl(**at("py/p"), ACL="public-read")
    private_objects()


def private_objects():
    s3.put_object_acl(**at("public/p"), ACL="private")
    s3.put_object(**at("public/put"), Body=b"p", ACL="private")
    s3.copy_object(**at("public/copy"), CopySource=at("py/p"), ACL="private")
    form = s3.generate_presigned_post(BUCKET, "public/form", {"acl": "private"}, [{"acl": "private"}])
    assert browser.request("POST", form["url"], fields={**form["fields"], "file": ("p", b"p")}).status == 204
    upload = at("public/parts")
    upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="private")["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"p")["ETag"]}
    first, repeated = (s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]}) for _ in range(2))
    assert first["ETag"] == repeated["ETag"]
    with refused("NoSuchUpload"):
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{**part, "ETag": "0" * 32}]})
    for key in ["public/p", "public/put", "public/copy", "public/form", "public/parts"]:
        assert_error(browser.request("GET", f"{ENDPOINT}/{BUCKET}/{key}"), 403, "AccessDenied")
        assert browser.request("GET", s3.generate_presigned_url("get_object", at(key))).data == b"p"
        assert len(s3.get_object_acl(**at(key))["Grants"]) == 1
        assert s3.get_object_tagging(**at(key))["TagSet"] == []
        s3.put_object_acl(**at(key), ACL="public-read")
        assert browser.request("GET", f"{ENDPOINT}/{BUCKET}/{key}").data == b"p"


def forms():
    conditions = [["content-length-range", 2, MIB], ["starts-with", "$Content-Type", "image/"]]

    def post(data, extra=None, expires=60):
        form = s3.generate_presigned_post(BUCKET, "form/${filename}", None, list(conditions), expires)
        fields = {**form["fields"], "Content-Type": "image/png", **(extra or {}), "file": ("é.png", data)}
        return browser.request("POST", form["url"], fields=fields)

    for data in [b"small", LARGE[:MIB]]:
        assert post(data).status == 204 and read("form/é.png") == data
    assert s3.head_object(**at("form/é.png"))["ContentType"] == "image/png"
    assert_error(post(LARGE), 400, "EntityTooLarge")
    assert_error(post(b"x"), 400, "EntityTooSmall")
    assert_error(post(b"xx", expires=-5), 403, "AccessDenied")
    for extra in [{"key": "py/b"}, {"Content-Type": "image/png,text/html"}, {"x-amz-meta-a": "b"}]:
        assert_error(post(b"xx", extra), 403, "AccessDenied")
    assert_error(post(b"xx", {"x-amz-signature": "0" * 64}), 403, "SignatureDoesNotMatch")
    assert_error(post(b"xx", {"x-ignore-a": "a" * MIB}), 400, "MaxPostPreDataLengthExceededError")
    assert read("form/é.png") == LARGE[:MIB]
    for name, value, status in [
        ("success_action_status", "201", 201),
        ("success_action_redirect", f"{ENDPOINT}/done", 303),
    ]:
        form = s3.generate_presigned_post(BUCKET, "form/b", {name: value}, [{name: value}])
        response = browser.request("POST", form["url"], fields={**form["fields"], "file": ("b", b"")})
        assert response.status == status, response.data
    form = s3.generate_presigned_post(OTHER_BUCKET, "form/b")
    response = browser.request("POST", form["url"], fields={**form["fields"], "file": ("b", b"")})
    assert_error(response, 403, "AccessDenied")


def bad_input_changes_nothing():
    s3.put_object(**at("py/kept"), Body=b"kept")
    once = client(config=Config(retries={"total_max_attempts": 1}))
    for code, options in [
        ("BadDigest", {"ContentMD5": b64(bytes(16))}),
        ("BadDigest", {"ChecksumCRC32": b64(bytes(4))}),
        ("BadDigest", {"ChecksumCRC64NVME": b64(bytes(8))}),
        ("InvalidDigest", {"ContentMD5": "x"}),
        ("MetadataTooLarge", {"Metadata": {"a": "b" * 2048}}),
        ("NotImplemented", {"Tagging": "a=b"}),
        ("NotImplemented", {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}),
        ("NotImplemented", {"ObjectLockLegalHoldStatus": "ON"}),
    ]:
        with refused(code):
            once.put_object(**at("py/kept"), Body=LARGE[:MIB], **options)
    for code, key in [("SignatureDoesNotMatch", BUCKET), ("InvalidAccessKeyId", "nobody")]:
        with refused(code):
            client(aws_access_key_id=key, aws_secret_access_key="x").put_object(**at("py/kept"), Body=LARGE)
    with refused("NotImplemented"):
        s3.put_object_tagging(**at("py/kept"), Tagging={"TagSet": []})
    with refused("NotImplemented"):
        s3.delete_object(**at("py/kept"), VersionId="1")
    with refused("KeyTooLongError"):
        s3.put_object(**at("k" * 1025), Body=b"")
    with refused("AccessDenied"):
        s3.put_object(Bucket=OTHER_BUCKET, Key="a", Body=b"")
    with refused("AccessDenied"):
        s3.list_objects_v2(Bucket=OTHER_BUCKET)
    with refused("AccessDenied"):
        s3.copy_object(**at("py/kept"), CopySource={"Bucket": OTHER_BUCKET, "Key": "a"})
    assert read("py/kept") == b"kept"


buckets()
objects()
listings()
multipart()
presigned_and_public()
forms()
bad_input_changes_nothing()
print("boto3", boto3.__version__)
