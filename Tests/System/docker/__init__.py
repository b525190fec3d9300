"""Docker, ctr, Trivy, Podman and skopeo. Each isolated test gets a new host from `boot`."""
