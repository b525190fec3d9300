"""What one tenant's images and repositories can do to the pulls of another."""
