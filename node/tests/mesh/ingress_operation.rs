//! Tests the ingress behind a load balancer: health endpoints, addresses, certificates and descriptors.
