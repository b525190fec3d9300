import OCISpec

/// The source from which an image is built.
package enum ImageSource: Equatable, Sendable, CustomStringConvertible {
    /// A complete tree of files.
    case directory(String)
    /// An OCI image layout directory; without a tag it must hold exactly one image.
    case layout(path: String, tag: String?)
    /// An OCI image in a registry.
    case registry(Reference)

    /// Parses SRC of the command line: `oci:PATH[:TAG]`; a path that starts with `/`, `./` or `../`, or is `.` or `..`;
    /// else a registry reference. The meaning of a word never depends on which files exist.
    package init(argument: String) throws(ImageBuildError) {
        if argument == "." || argument == ".." || argument.hasPrefix("/") || argument.hasPrefix("./")
            || argument.hasPrefix("../")
        {
            self = .directory(argument)
        } else if let layout = try parseLayout(argument) {
            self = .layout(path: layout.path, tag: layout.tag)
        } else {
            self = .registry(
                try parseReference(
                    argument, "a source is a directory (/PATH or ./PATH), oci:PATH[:TAG] or a registry reference"))
        }
    }

    package var description: String {
        switch self {
        case .directory(let path): path
        case .layout(let path, let tag): "oci:\(path)" + (tag.map { ":" + $0 } ?? "")
        case .registry(let reference): reference.description
        }
    }
}

/// The place of a chunkd image.
package enum ImageDestination: Equatable, Sendable, CustomStringConvertible {
    /// An OCI image layout directory, which is made when it does not exist. Without a tag, `latest` is used.
    case layout(path: String, tag: String?)
    case registry(Reference)

    /// Parses DEST of the command line: `oci:PATH[:TAG]` or a registry reference.
    package init(argument: String) throws(ImageBuildError) {
        if let layout = try parseLayout(argument) {
            self = .layout(path: layout.path, tag: layout.tag)
        } else {
            self = .registry(
                try parseReference(argument, "an image is named by oci:PATH[:TAG] or a registry reference"))
        }
    }

    package var description: String {
        switch self {
        case .layout(let path, let tag): "oci:\(path)" + (tag.map { ":" + $0 } ?? "")
        case .registry(let reference): reference.description
        }
    }
}

/// Parses `oci:PATH[:TAG]`; nil when the argument does not start with `oci:`.
private func parseLayout(_ argument: String) throws(ImageBuildError) -> (path: String, tag: String?)? {
    guard argument.hasPrefix("oci:") else { return nil }
    let rest = argument.dropFirst(4)
    // A colon after the last slash begins the tag, so paths may contain colons.
    let name = rest.lastIndex(of: "/").map { rest[$0...] } ?? rest
    let colon: String.Index? = name.firstIndex(of: ":")
    let path: String = String(rest[..<(colon ?? rest.endIndex)])
    let tag: String? = colon.map { String(rest[rest.index(after: $0)...]) }
    if let tag, !Reference.isTag(tag) {
        throw ImageBuildError(
            .invalidArgument,
            "\(OCISpecError.quote(argument)): after the path expected a tag of letters, digits, '_', '.', '-'")
    }
    guard !path.isEmpty else {
        throw ImageBuildError(.invalidArgument, "\(OCISpecError.quote(argument)): expected oci:PATH[:TAG]")
    }
    return (path, tag)
}

private func parseReference(_ argument: String, _ forms: String) throws(ImageBuildError) -> Reference {
    do {
        return try Reference(argument)
    } catch {
        throw ImageBuildError(.invalidArgument, "\(error); \(forms)")
    }
}
