"""Runs moto with signature checks until standard input closes. Prints its port and keys."""

import json
import logging
import sys

import boto3
from moto import settings
from moto.core import DEFAULT_ACCOUNT_ID
from moto.s3.models import s3_backends
from moto.server import ThreadedMotoServer

logging.getLogger("werkzeug").setLevel(logging.ERROR)
server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
server.start()
port = server.get_host_and_port()[1]

iam = boto3.client("iam", endpoint_url=f"http://127.0.0.1:{port}", region_name="us-east-1",
                   aws_access_key_id="setup", aws_secret_access_key="setup")
iam.create_user(UserName="rung")
policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}
iam.put_user_policy(UserName="rung", PolicyName="s3", PolicyDocument=json.dumps(policy))
key = iam.create_access_key(UserName="rung")["AccessKey"]

role = iam.create_role(RoleName="rung", AssumeRolePolicyDocument="{}")["Role"]
iam.put_role_policy(RoleName="rung", PolicyName="s3", PolicyDocument=json.dumps(policy))
sts = boto3.client("sts", endpoint_url=f"http://127.0.0.1:{port}", region_name="us-east-1",
                   aws_access_key_id="setup", aws_secret_access_key="setup")
session = sts.assume_role(RoleArn=role["Arn"], RoleSessionName="rung")["Credentials"]
temporary = ",".join(f"{name}={session[name]}" for name in ["AccessKeyId", "SecretAccessKey", "SessionToken"])

s3 = s3_backends[DEFAULT_ACCOUNT_ID]["aws"]
s3.create_bucket("bucket", "us-east-1")
s3.create_bucket("paged", "us-east-1")
for name in ["a.age", "foreign.txt", *(f"a-{number:04}.age" for number in range(1100))]:
    s3.put_object("paged", f"many/{name}", b"")

settings.INITIAL_NO_AUTH_ACTION_COUNT = 0
print(port, key["AccessKeyId"], key["SecretAccessKey"], temporary, flush=True)
sys.stdin.read()
server.stop()
