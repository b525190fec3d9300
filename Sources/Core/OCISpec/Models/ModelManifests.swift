import ChunkCore

/// Annotations of the manifests that chunkd generates: docs/internals/formats/models.md, "Generated manifests".
package enum ModelAnnotations {
    package static let repository: String = "dev.chunkd.hub.repository"
    package static let commit: String = "dev.chunkd.hub.commit"
    package static let layout: String = "dev.chunkd.hub.layout"
    package static let selectedFrom: String = "dev.chunkd.model.selected-from"
    /// A hash that takes real access to compute. It makes the manifest's bytes a secret.
    package static let access: String = "dev.chunkd.model.access"
}

extension Manifest {
    /// The commit of a model from the Hub.
    package var hubCommit: String? { HubSnapshot(annotations: annotations)?.commit }
    /// Whether it was generated for this reference, from a repository that needed no credentials.
    package func isPublicModel(_ reference: Reference) -> Bool {
        guard let snapshot = HubSnapshot(annotations: annotations), annotations[ModelAnnotations.access] == nil else {
            return false
        }
        let commit: String? = reference.tag.flatMap { HubRevision.isGitID($0) ? $0 : nil }
        return snapshot.repository == reference.repository && snapshot.layout == reference.selection.layout
            && snapshot.commit == commit ?? snapshot.commit
    }
    /// The digest of the published artifact of which this manifest is a selection.
    package var selectedFrom: Digest? { annotations[ModelAnnotations.selectedFrom].flatMap { Digest($0) } }

    /// For a manifest that is not a model's: nil if it is meant as an image.
    package var reasonItIsNoImage: String? {
        let first: String = layers.first?.mediaType ?? ""
        let hasImageLayers: Bool = first == MediaTypes.bootstrap || MediaTypes.layerCompression(first) != nil
        if hasImageLayers || MediaTypes.isConfig(config.mediaType) { return nil }
        let kind: String = OCISpecError.quote(artifactType ?? config.mediaType)
        return "its type is \(kind), so it is neither an image nor a model"
    }
}

/// A commit of a Hub repository in one layout. Value type.
package struct HubSnapshot: Equatable, Sendable {
    package let repository: String
    package let commit: String
    package let layout: FileSelection.Layout

    package init(repository: String, commit: String, layout: FileSelection.Layout) {
        (self.repository, self.commit, self.layout) = (repository, commit, layout)
    }

    /// Nil unless these are the annotations of a manifest from `list`.
    package init?(annotations: [String: String]) {
        guard let repository = annotations[ModelAnnotations.repository],
            let commit = annotations[ModelAnnotations.commit], HubRevision.isGitID(commit),
            let layout = annotations[ModelAnnotations.layout].flatMap({ FileSelection.Layout(rawValue: $0) })
        else { return nil }
        self.init(repository: repository, commit: commit, layout: layout)
    }

    private var cacheDirectory: String { HubName.withType(repository).replacing("/", with: "--") }
    private var prefix: String { layout == .plain ? "" : "\(cacheDirectory)/snapshots/\(commit)/" }

    /// The path in the repository of a file of `list`; nil for those that chunkd adds.
    package func publishedPath(of file: FileList.File) -> String? {
        file.data == nil ? String(decoding: file.path.utf8.dropFirst(prefix.utf8.count), as: UTF8.self) : nil
    }

    /// The content of an added file: a ref holds the commit, and the client's cached listing is empty. With that, it
    /// takes the snapshot as complete, whatever was selected.
    package static func addedFile(ofSize size: UInt64, at commit: String) -> [UInt8] {
        size == commit.utf8.count ? Array(commit.utf8) : emptyTree
    }

    private static let emptyTree: [UInt8] = Array(#"{"format_version": 1, "files": {}}"#.utf8)

    /// Lays out files that have their published paths. `hash` is SHA-256.
    /// - Parameter refs: those besides `main`. Nil gives the first form of `hub-cache`, which has no listing.
    package func list(
        _ files: [FileList.File], access: Digest?, refs: [String]? = [], hash: ([UInt8]) -> Digest
    ) throws(OCISpecError) -> FileList {
        let prefix: String = prefix
        var placed: [FileList.File] = files.map {
            FileList.File(path: prefix + $0.path, size: $0.size, digest: $0.digest)
        }
        if layout == .hubCache {
            var added: [(String, [UInt8])] = ([Reference.defaultRevision] + (refs ?? [])).map {
                ("refs/\($0)", Array(commit.utf8))
            }
            if refs != nil { added.append(("trees/\(commit).json", Self.emptyTree)) }
            placed += added.map {
                FileList.File(path: "\(cacheDirectory)/\($0)", size: UInt64($1.count), digest: hash($1), data: $1)
            }
        }
        var annotations: [String: String] = [
            ModelAnnotations.repository: repository, ModelAnnotations.commit: commit,
            ModelAnnotations.layout: layout.rawValue,
        ]
        annotations[ModelAnnotations.access] = access?.hex
        do throws(FileList.Invalid) { return try FileList(files: placed, annotations: annotations) } catch {
            throw OCISpecError(.invalidDocument, error.description)
        }
    }
}

extension FileList {
    /// The selected part of the artifact `published`. A tar layer is selected as a whole, by its name.
    package func selected(
        by selection: FileSelection, from published: Digest, access: Digest
    ) throws(OCISpecError) -> FileList {
        let names: [String] = archives.compactMap(\.path)
        guard names.count == archives.count else {
            throw OCISpecError(.invalidDocument, "its tar layers have no names, so files cannot be selected")
        }
        // The name may be a directory's, which `NAME/` and `NAME/*` should match too.
        let excluding: FileSelection = try FileSelection(exclude: selection.exclude)
        try selection.check(files.map(\.path) + names + names.map { $0 + "/" })
        let kept: [Archive] = zip(archives, names).compactMap { archive, name in
            let spellings: [String] = [name, name + "/"]
            return spellings.contains(where: selection.matches) && spellings.allSatisfy(excluding.matches)
                ? archive : nil
        }
        let annotations: [String: String] = [
            ModelAnnotations.selectedFrom: published.description, ModelAnnotations.access: access.hex,
        ]
        do throws(Invalid) {
            return try FileList(
                files: files.filter { selection.matches($0.path) }, archives: kept, annotations: annotations)
        } catch { throw OCISpecError(.invalidDocument, error.description) }
    }
}
