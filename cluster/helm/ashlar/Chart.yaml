apiVersion: v2
name: ashlar
description: An S3-compatible object store
version: 0.3.0
appVersion: 0.3.0
