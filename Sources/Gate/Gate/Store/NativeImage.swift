import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

/// A native image that is being added. Its manifest and chunk indexes are checked, and its bootstrap is not.
struct NativeImage: Sendable {
    let digest: Digest
    let manifest: [UInt8]
    let digests: ManifestDigests
    /// Whether its blobs have other names than in the manifest.
    let isNamed: Bool
    /// The raw size of each blob.
    let devices: [UInt64]
    let bootstrap: File
    let bootstrapSize: UInt64

    /// Copies the bootstrap, and checks the copy completely, since the kernel trusts what it mounts.
    func writeBootstrap(to path: String) throws(StoreError) {
        try StoreFiles.copyChecked(bootstrap, to: path, limit: Limits.maxBootstrapSize, digest: digests.bootstrap)
        let copy: File = try attempt("open \(path)") { () throws(SystemError) in
            try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
        }
        try StoreFiles.withMapped(copy) { map throws(StoreError) in
            do {
                _ = try BootstrapValidator.validate(map, devices: devices)
            } catch { throw StoreError(.invalidBootstrap, "bootstrap rejected: \(error)", errno: EINVAL) }
        }
    }
}
