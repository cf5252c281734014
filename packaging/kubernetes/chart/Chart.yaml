apiVersion: v2
name: duet
description: A replicated key-value store in which each namespace chooses its own consistency
version: 0.5.0
appVersion: 0.5.0
# The node ids are the indexes of the pods, counted from 1.
kubeVersion: ">=1.31.0-0"
