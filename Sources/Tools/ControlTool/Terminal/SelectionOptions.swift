import ArgumentParser
import ChunkCore
import OCISpec

/// The options that choose the files of a model and their layout. They become part of its reference.
struct SelectionOptions: ParsableArguments {
    @Option(
        help: ArgumentHelp(
            "Use only the model's files that match. Takes a list, and can be repeated.", valueName: "glob"))
    var include: [String] = []

    @Option(
        help: ArgumentHelp("Omit the model's files that match. Takes a list, and can be repeated.", valueName: "glob"))
    var exclude: [String] = []

    @Option(help: "Layout of an hf:// model: as published, or as a valid HF_HUB_CACHE.")
    var layout: FileSelection.Layout?

    /// The reference with these options. Without any, `text` is returned unchanged and need not be a reference.
    func applied(to text: String) throws -> String {
        if include.isEmpty, exclude.isEmpty, layout == nil { return text }
        guard DigestPrefix(text) == nil else {
            throw ToolError(
                "invalid_argument", "--include, --exclude and --layout need a reference, not a digest",
                hint: "a digest already identifies the files and their layout", exit: .usage)
        }
        // An empty pattern stays, and is rejected.
        func patterns(_ lists: [String]) -> [String] { lists.flatMap(PatternList.split(flag:)) }
        return try Reference(text).selecting(include: patterns(include), exclude: patterns(exclude), layout: layout)
            .description
    }
}

extension FileSelection.Layout: ExpressibleByArgument {}
