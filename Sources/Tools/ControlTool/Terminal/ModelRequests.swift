import ArgumentParser
import Buckets
import ChunkCore
import ControlAPI
import LinuxSystem
import OCISpec
import RegistryClient

/// What the commands that may name a model have in common.
enum ModelRequests {
    static var referenceHelp: ArgumentHelp {
        """
        Image: HOST[:PORT]/NAME[:TAG][@DIGEST], hf://ORG/MODEL[@REVISION], s3://BUCKET[/PREFIX], or the digest of one \
        on this node.
        """
    }

    /// The caller's Hub token and endpoint. Nil for other references than `hf://`, so the token file is not even read.
    static func hub(for reference: String) throws -> HubOverrides? {
        guard (try? Reference(reference))?.originKind == .hub else { return nil }
        let own: RequestCredentials = try RequestCredentials(environment: Environment.all)
        return HubOverrides(token: own.hubToken, endpoint: own.hubEndpoint)
    }

    /// Runs a call with the caller's S3 credentials, or with nil for other references than `s3://`. If they expire and
    /// the profile has new ones, the call is repeated, and chunkd continues its download.
    static func withBucketAccess<Reply>(
        for reference: String, _ call: ([String: String]?) async throws -> Reply
    ) async throws -> Reply {
        guard (try? Reference(reference))?.originKind == .bucket else { return try await call(nil) }
        let environment = AWSEnvironment(Environment.all)
        var profile: BucketProfile = try environment.profile()
        var earlyExpiries: Int = 0
        while true {
            let started: ContinuousClock.Instant = .now
            do { return try await call(profile.isEmpty ? nil : profile.variables) } catch let error as ControlError {
                if error.code == .invalidRequest, error.message.hasPrefix("chunkd cannot mount files from a bucket") {
                    throw ControlError(
                        .unsupported, "this version of chunkd does not support s3://",
                        hint: "upgrade and restart chunkd")
                }
                if error.code == .unauthorized, profile.isAnonymous, Environment.all["SUDO_USER"] != nil {
                    throw ControlError(error.code, error.message, hint: "to keep your credentials: sudo --preserve-env")
                }
                if error.hint.contains(".caFile") {
                    throw ControlError(
                        error.code, error.message, hint: "AWS_CA_BUNDLE and ca_bundle are not supported; " + error.hint)
                }
                guard error.code == .unauthorized, error.message.contains("have expired") else { throw error }
                // A process that returns only expired credentials must not be asked forever.
                if .now < started + .seconds(10) { earlyExpiries += 1 }
                let renewed: BucketProfile = try environment.profile()
                guard renewed != profile, earlyExpiries <= 3 else { throw error }
                profile = renewed
            }
        }
    }

    /// Runs a call, and clarifies errors that would mislead: sudo hides the user's token, and a model may be on the node
    /// with another selection.
    static func explaining<Reply>(
        _ text: String, _ client: ControlClient, isLocal: Bool = false, _ call: () async throws -> Reply
    ) async throws -> Reply {
        do { return try await call() } catch let error as ControlError {
            guard let reference = try? Reference(text) else { throw error }
            if error.code == .unauthorized, reference.originKind == .hub, Environment.all["SUDO_USER"] != nil,
                try hub(for: text)?.token == nil
            {
                throw ControlError(error.code, error.message, hint: "to keep your token: sudo --preserve-env=HF_TOKEN")
            }
            // chunkd does not know where the caller's token came from.
            let vague: String = "the token from the request"
            if error.message.contains(vague), let origin: String = HubEnvironment(Environment.all).source()?.origin {
                let message: String = error.message.replacing(vague, with: "the token from " + origin)
                throw ControlError(error.code, message, hint: error.hint)
            }
            guard error.code == .notFound, isLocal, let images = try? await client.images().images else { throw error }
            let similar: [Reference] = images.flatMap(\.references).compactMap { try? Reference($0) }.filter {
                $0.name == reference.name && (!$0.isInRegistry || $0.selection != reference.selection)
            }
            guard !similar.isEmpty else { throw error }
            let names: String = similar.prefix(4).map { "'\($0)'" }.joined(separator: ", ")
            throw ControlError(.notFound, error.message, hint: "the node has \(names)")
        }
    }

    /// The lines that follow a command's result; empty unless it was about a model.
    static func versionLines(commit: String?, pinnedReference: String?) -> String {
        let pairs: [(String, String)] = [("commit", commit), ("reference", pinnedReference)].compactMap { name, value in
            value.map { (name, $0) }
        }
        return pairs.isEmpty ? "" : "\n" + Table.pairs(pairs)
    }

    static func warn(originError: String?) {
        guard let originError else { return }
        Console.note(
            "chunkctl: warning: using the last known version, since the origin is unavailable: "
                + TerminalText.escaped(originError))
    }

    static func warn(unmatched patterns: [String]?) {
        for pattern in patterns ?? [] {
            Console.note("chunkctl: warning: --include \(OCISpecError.quote(path: pattern)) selects no file")
        }
    }
}
