import Glibc
import LinuxSystem
import RegistryClient

/// The file of a blob that is being downloaded. It is deleted with the draft, unless `BlobCache` has committed it.
package final class BlobDraft: Sendable {
    let file: File
    /// A temporary name, under which the blob is never served. Nil if it will not be cached.
    let path: String?
    let isForPod: Bool
    private let end: @Sendable () -> Void

    init(_ file: File, path: String? = nil, isForPod: Bool = false, end: @escaping @Sendable () -> Void = {}) {
        self.file = file
        self.path = path
        self.isForPod = isForPod
        self.end = end
    }

    /// It blocks.
    package convenience init(unnamedIn directory: String) throws(SystemError) {
        self.init(try File.scratch(in: directory))
    }

    deinit {
        if let path { unlink(path) }
        end()
    }

    var isNamed: Bool { path != nil }
}
