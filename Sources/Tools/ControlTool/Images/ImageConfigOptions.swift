import ArgumentParser
import ImageBuild

/// Settings that `image build` writes into an image's config, by the names that docker, podman and buildah use.
struct ImageConfigOptions: ParsableArguments {
    @Option(
        help: ArgumentHelp(
            "Program that containers run: a word, or a JSON array with its first arguments; '' for none.",
            valueName: "command"))
    var entrypoint: String?

    @Option(
        help: ArgumentHelp(
            "Arguments of the entrypoint, or program and arguments: a word or a JSON array; '' for none.",
            valueName: "command"))
    var cmd: String?

    @Option(help: ArgumentHelp("Environment variable; may be repeated.", valueName: "name=value"))
    var env: [String] = []

    @Option(help: ArgumentHelp("Label; may be repeated.", valueName: "name=value"))
    var label: [String] = []

    @Option(help: ArgumentHelp("Directory that containers start in.", valueName: "path"))
    var workdir: String?

    @Option(help: ArgumentHelp("User that containers run as, by name or number.", valueName: "user[:group]"))
    var user: String?

    /// The changes to the source's config; throws for invalid values.
    func changes() throws -> ConfigChanges {
        var changes = ConfigChanges()
        changes.entrypoint = try entrypoint.map { text in try named("--entrypoint") { try ConfigChanges.words(text) } }
        changes.command = try cmd.map { text in try named("--cmd") { try ConfigChanges.words(text) } }
        changes.environment = try pairs("--env", env)
        changes.labels = try pairs("--label", label)
        changes.workingDirectory = workdir
        changes.user = user
        try named("") { try changes.check() }
        return changes
    }

    private func pairs(_ option: String, _ texts: [String]) throws -> [String: String] {
        var out: [String: String] = [:]
        for text in texts {
            let pair = try named(option) { try ConfigChanges.pair(text) }
            // The last one counts, as with docker.
            out[pair.name] = pair.value
        }
        return out
    }

    /// Reports a refused value as wrong usage, with the option's name.
    private func named<Value>(_ option: String, _ body: () throws -> Value) throws -> Value {
        do { return try body() } catch let error as ImageBuildError {
            throw ValidationError(option.isEmpty ? error.message : "\(option): \(error.message)")
        }
    }
}
