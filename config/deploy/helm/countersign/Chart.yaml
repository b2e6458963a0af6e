apiVersion: v2
name: countersign
description: The relays of one Countersign outbox, with its migration job, monitoring and console
type: application
version: 0.1.0
kubeVersion: ">=1.27.0-0"
