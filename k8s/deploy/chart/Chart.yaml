apiVersion: v2
name: gristmill
description: MapReduce without other services. Masters keep the state of jobs in Raft, and create and delete worker pods.
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.32.0-0"
keywords: [mapreduce, batch, raft]
