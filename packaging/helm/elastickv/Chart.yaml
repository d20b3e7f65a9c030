apiVersion: v2
name: elastickv
description: A replicated key-value store that encrypts its data
# packaging/build sets both versions.
version: 0.0.0
appVersion: latest
