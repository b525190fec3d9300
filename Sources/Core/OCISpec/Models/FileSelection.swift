import ChunkCore

/// Which files of a model are wanted, and where they appear: docs/internals/formats/models.md, "References". Value
/// type.
package struct FileSelection: Hashable, Sendable {
    package enum Layout: String, CaseIterable, Sendable {
        /// Files have their published paths.
        case plain = "flat"
        /// The layout of the Hub client's cache directory.
        case hubCache = "hub-cache"
    }

    package static let maxPatterns: Int = 64
    /// Limit of the text form in bytes.
    package static let maxLength: Int = 3072
    /// Limit of pattern bytes × path bytes, which bounds the work of matching.
    private static let maxSteps: Int = 1 << 30

    package static let all: FileSelection = FileSelection(sorted: [], [], .plain)

    /// Sorted, each once. Empty for all files.
    package let include: [String]
    /// Sorted, each once. It takes precedence over `include`.
    package let exclude: [String]
    package let layout: Layout
    /// The branch or tag that a `hub-cache` layout resolves, in a reference whose revision is the commit.
    private(set) var ref: String?
    private let included: [Glob]
    private let excluded: [Glob]

    private init(sorted include: [String], _ exclude: [String], _ layout: Layout) {
        (self.include, self.exclude, self.layout) = (include, exclude, layout)
        (included, excluded) = (include.map(Glob.init), exclude.map(Glob.init))
    }

    package init(include: [String] = [], exclude: [String] = [], layout: Layout = .plain) throws(OCISpecError) {
        for pattern in include + exclude where pattern.isEmpty || pattern.utf8.contains(where: { $0 < 32 }) {
            throw OCISpecError(
                .invalidReference, "pattern \(OCISpecError.quote(pattern)) is empty or has a control character")
        }
        let sorted: FileSelection = FileSelection(sorted: Set(include).sorted(), Set(exclude).sorted(), layout)
        let (count, length): (Int, Int) = (sorted.include.count + sorted.exclude.count, sorted.suffix.utf8.count)
        guard count <= Self.maxPatterns, length <= Self.maxLength else {
            throw OCISpecError(
                .invalidReference,
                "\(count) patterns of \(length) bytes, limit \(Self.maxPatterns) patterns and \(Self.maxLength) bytes")
        }
        self = sorted
    }

    /// Parses what follows the `?` of a reference. Errors do not quote it, since a user may have put a token there.
    init(query: ArraySlice<UInt8>) throws(OCISpecError) {
        let malformed: OCISpecError = OCISpecError(
            .invalidReference,
            "after '?' a reference takes include=GLOB, exclude=GLOB and one layout=flat|hub-cache, separated by '&' "
                + "and percent-encoded")
        var (include, exclude): ([String], [String]) = ([], [])
        var layout: Layout?
        var ref: String?
        for pair in query.split(separator: UInt8(ascii: "&"), omittingEmptySubsequences: false) {
            guard let equals = pair.firstIndex(of: UInt8(ascii: "=")),
                let value = PercentEncoding.decode(pair[(equals + 1)...])
            else { throw malformed }
            // As part of a pattern, the digest would silently pin nothing.
            guard pair.firstRange(of: Array("@sha256:".utf8)) == nil else {
                throw OCISpecError(.invalidReference, "in a reference, write the digest before '?'")
            }
            switch String(decoding: pair[..<equals], as: UTF8.self) {
            case "include": include.append(value)
            case "exclude": exclude.append(value)
            case "layout" where layout == nil && Layout(rawValue: value) != nil: layout = Layout(rawValue: value)
            case "ref" where ref == nil && HubName.isRevision(value): ref = value
            default: throw malformed
            }
        }
        guard ref == nil || layout == .hubCache else { throw malformed }
        try self.init(include: include, exclude: exclude, layout: layout ?? .plain)
        self.ref = ref
    }

    /// Selects exactly one file.
    package init(file path: String) throws(OCISpecError) {
        try self.init(include: [
            path.unicodeScalars.map { "*?[".unicodeScalars.contains($0) ? "[\($0)]" : "\($0)" }.joined()
        ])
    }

    /// Only the layout `hub-cache` has refs.
    package func with(ref: String?) -> FileSelection {
        var copy: FileSelection = self
        copy.ref = layout == .hubCache ? ref : nil
        return copy
    }

    /// The text form with its `?`; empty for `all`. It has no character that separates fields in fstab or in a list.
    var suffix: String {
        var pairs: [String] = include.map { "include=" + PercentEncoding.encode($0, keeping: "*/") }
        pairs += exclude.map { "exclude=" + PercentEncoding.encode($0, keeping: "*/") }
        if layout != .plain { pairs.append("layout=" + layout.rawValue) }
        if let ref { pairs.append("ref=" + PercentEncoding.encode(ref, keeping: "/")) }
        return pairs.isEmpty ? "" : "?" + pairs.joined(separator: "&")
    }

    package func matches(_ path: String) -> Bool {
        let scalars: [Unicode.Scalar] = Glob.scalars(path)
        return (included.isEmpty || included.contains { $0.matches(scalars) })
            && !excluded.contains { $0.matches(scalars) }
    }

    /// The include patterns that select no file of `manifest`, which was generated for this selection; nil if none.
    package func unmatchedPatterns(in manifest: [UInt8]) -> [String]? {
        guard include.count > 1, let list: FileList = try? FileList(manifest: manifest) else { return nil }
        var paths: [String] = list.files.map(\.path)
        if let snapshot: HubSnapshot = HubSnapshot(annotations: list.annotations) {
            paths = list.files.compactMap { snapshot.publishedPath(of: $0) }
        }
        for name in list.archives.compactMap(\.path) { paths += [name, name + "/"] }
        // Bounds the work of matching.
        do { try check(paths) } catch { return nil }
        let scalars: [[Unicode.Scalar]] = paths.map(Glob.scalars)
        let unmatched: [Int] = include.indices.filter { !scalars.contains(where: included[$0].matches) }
        return unmatched.isEmpty ? nil : unmatched.map { include[$0] }
    }

    /// Throws unless at least one of a model's paths is selected.
    package func check(_ paths: [String]) throws(OCISpecError) {
        guard !paths.isEmpty else { throw OCISpecError(.noMatchingFile, "it has no files") }
        guard paths.reduce(0, { $0 + $1.utf8.count }) * suffix.utf8.count <= Self.maxSteps else {
            throw OCISpecError(.limitExceeded, "too many patterns for \(paths.count) files: use fewer or shorter ones")
        }
        if paths.contains(where: matches) { return }
        let examples: String = paths.prefix(8).map { OCISpecError.quote(path: $0) }.joined(separator: ", ")
        throw OCISpecError(
            .noMatchingFile,
            "no file matches the include and exclude patterns. It has \(examples)"
                + (paths.count > 8 ? " and \(paths.count - 8) more" : ""))
    }
}
