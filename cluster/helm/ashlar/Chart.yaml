apiVersion: v2
name: ashlar
description: An S3-compatible object store
version: 0.1.0
appVersion: 0.1.0
