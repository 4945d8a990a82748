"""An S3 server on loopback, for tests: an empty bucket, `photos`, and `shared` with another program's keys.

Prints its port and its user and session credentials as one line of JSON. Exits when standard input closes.
"""

import json
import os
import sys

# All requests after the setup requests below must be correctly signed.
os.environ["INITIAL_NO_AUTH_ACTION_COUNT"] = "13"
# The server's host name contains a dot; do not parse it as a bucket name.
os.environ["S3_IGNORE_SUBDOMAIN_BUCKETNAME"] = "1"

import boto3
from moto.server import ThreadedMotoServer

EVERYTHING = {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}

server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
server.start()
port = server.get_host_and_port()[1]
at = {
    "endpoint_url": f"http://127.0.0.1:{port}",
    "region_name": "us-east-1",
    "aws_access_key_id": "nobody",
    "aws_secret_access_key": "nothing",
}
iam = boto3.client("iam", **at)
iam.create_user(UserName="tests")
iam.put_user_policy(UserName="tests", PolicyName="all", PolicyDocument=json.dumps(EVERYTHING))
key = iam.create_access_key(UserName="tests")["AccessKey"]
role = iam.create_role(RoleName="tests", AssumeRolePolicyDocument="{}")["Role"]["Arn"]
iam.put_role_policy(RoleName="tests", PolicyName="all", PolicyDocument=json.dumps(EVERYTHING))
session = boto3.client("sts", **at).assume_role(RoleArn=role, RoleSessionName="tests")["Credentials"]
s3 = boto3.client("s3", **at)
for bucket in ["photos", "shared"]:
    s3.create_bucket(Bucket=bucket)
for name in ["folder/", "folder/file", "a//b", " spaced ", "plus+percent%41"]:
    s3.put_object(Bucket="shared", Key=name, Body=b"other")
login = {"port": port, "key": key["AccessKeyId"], "secret": key["SecretAccessKey"], "session": session}
print(json.dumps(login, default=str), flush=True)
sys.stdin.read()
