import ChunkCore
import OCISpec

/// An image as users of Docker name it: `nginx:1.27`, a repository with all its tags, `NAME@DIGEST`, or the start of an ID.
package struct ImageSelector: Sendable {
    package let text: String
    private let reference: Reference?
    private let id: DigestPrefix?

    package init(_ text: String) {
        self.text = text
        reference = try? Reference("docker://" + text)
        id = DigestPrefix(text)
    }

    /// Whether it means containerd's image `name`, whose manifest or index has the digest `target`.
    package func matches(name: String, target: Digest) -> Bool {
        // The CRI also names an image by the digest of its config.
        if name == text || [target, Digest(name)].contains(where: { $0.flatMap { id?.matches($0) } == true }) {
            return true
        }
        guard let reference else { return false }
        if let digest = reference.digest { return digest == target }
        guard let stored = try? Reference(name) else { return false }
        return DockerHub.normalized(stored.registry) == DockerHub.normalized(reference.registry)
            && stored.repository == reference.repository && (reference.tag == nil || reference.tag == stored.tag)
    }
}
