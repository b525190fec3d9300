extension RegistryFixture {
    /// Pushes an OCI image: a tree as /data, and a file that a later layer hides. Only for a registry over plain
    /// HTTP.
    package func pushOCIImage(of tree: String, to reference: String) throws {
        let scratch = try ScratchDirectory("ordinary-image")
        let script = """
            cd "$1"
            head -c 300000 /dev/urandom >old
            umoci init --layout layout
            umoci new --image layout:1
            umoci insert --image layout:1 "$2" /data
            umoci insert --image layout:1 old /data/hidden
            umoci insert --image layout:1 --whiteout /data/hidden
            skopeo copy --quiet --insecure-policy --dest-tls-verify=false oci:layout:1 "docker://$3"
            """
        try Command("bash", ["-euo", "pipefail", "-c", script, "make", scratch.path, tree, reference]).require()
    }
}
