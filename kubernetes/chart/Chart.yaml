apiVersion: v2
name: palisade
description: CSI driver for Palisade's replicated volumes
version: 0.3.0
kubeVersion: ">=1.33.0-0"
