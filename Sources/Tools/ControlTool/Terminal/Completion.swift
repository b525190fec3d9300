import ArgumentParser
import ChunkCore
import ControlAPI
import LinuxSystem
import Settings

/// Completions that a shell offers for an argument. The user is typing, so an answer comes at once or not at all, and
/// no error is shown.
extension CompletionKind {
    /// Images on this node, as chunkd names them.
    static var images: CompletionKind {
        .custom { words, _, _ in
            let reply = try? await Bounded.run(.seconds(1)) { try await connection(words).client().images() }
            let names = (reply?.images ?? []).flatMap {
                $0.references.isEmpty ? [$0.manifestDigest.description] : $0.references
            }
            return Set(names).sorted()
        }
    }

    /// Directories that an image is mounted on. The list comes from the kernel, so it works while chunkd is not
    /// running.
    static var mountedDirectories: CompletionKind {
        .custom { words, _, _ in
            guard let state = (try? connection(words).settings()).map({ Directory.resolved($0.stateDirectory) }),
                let points = try? MountPoints.current()
            else { return [] }
            let images = points.entries.filter { $0.isOfImage && !$0.mountPoint.hasPrefix(state + "/gate/") }
            return Set(images.map(\.mountPoint)).sorted()
        }
    }

    /// `--config` and `--socket`, as far as they have been typed.
    private static func connection(_ words: [String]) throws -> ConnectionOptions {
        let typed = zip(words, words.dropFirst()).filter { ["--config", "--socket"].contains($0.0) }
        return try ConnectionOptions.parse(typed.flatMap { [$0.0, $0.1] })
    }
}

/// bash splits words at colons, which references contain. This function joins the words again for ArgumentParser's
/// function, and removes from its replies the part up to the last colon, which the user has typed already.
let bashCompletionWithColons = """

    _chunkctl_with_colons() {
        local -a words=()
        local -i cword=0 at
        for at in "${!COMP_WORDS[@]}"; do
            if ((at > 0)) && [[ "${COMP_WORDS[at]}" = :* || "${COMP_WORDS[at - 1]}" = *: ]]; then
                words[-1]+="${COMP_WORDS[at]}"
            else
                words+=("${COMP_WORDS[at]}")
            fi
            ((at == COMP_CWORD)) && cword=$((${#words[@]} - 1))
        done
        local -a COMP_WORDS=("${words[@]}")
        local -i COMP_CWORD=cword
        local current="${words[cword]}"
        _chunkctl "${1}" "${current}" "${words[cword - 1]}"
        # References have slashes and are no file names.
        [[ "${COMPREPLY[*]}" = *:* ]] && compopt +o filenames 2>/dev/null
        COMPREPLY=("${COMPREPLY[@]#"${current%"${current##*:}"}"}")
    }
    complete -o filenames -F _chunkctl_with_colons chunkctl
    """
