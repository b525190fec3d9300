import ChunkCore
import Glibc

/// chunkgate's settings: a few flags, each also a `CHUNKD_…` variable. It reads no file, so that the trusted process
/// parses as little as possible.
struct GateOptions: Equatable, Sendable {
    /// Directory of all state; the gate's own is `<stateDirectory>/gate`.
    var stateDirectory = "/var/lib/chunkd"
    /// Directory of the sockets.
    var runDirectory = "/run/chunkd"
    /// The user that chunkd runs as. It may connect, and owns `<stateDirectory>/agent`. If empty, only root may
    /// connect.
    var agentUser = "chunkd"
    /// The user that chunksnap runs as. It may connect to `snapshots.sock`, and owns `<stateDirectory>/snapshotter`. If
    /// empty or unknown, only root may connect.
    var snapshotterUser = "chunksnap"
    /// The socket that containerd calls. If empty, it is `snapshotter.sock` in the run directory.
    var snapshotterSocket = ""
    /// How reads are made to wait.
    var engine = EngineName.auto
    /// Number of fanotify groups. Every answer wakes all waiting readers of its group (docs/internals/kernel.md, law 14: 1,000
    /// readers are released in 0.27 s, 4,000 in 7.4 s).
    var shards = 4
    /// How long a read may wait for its bytes while chunkd is connected, in milliseconds: `ReaderDeadline`.
    var deadlineMilliseconds = 30_000
    /// How long a read may wait for its bytes while chunkd is not connected or hangs, in milliseconds.
    var agentAwayDeadlineMilliseconds = 120_000
    /// Read-ahead of the mounts, in KiB (/sys/class/bdi/erofs-N/read_ahead_kb).
    var readAheadKiB = 512
    /// Certificates (PEM) of the authorities whose indexers may attest layers of OCI images. If the file is
    /// missing, no index is believed.
    var indexers = "/etc/chunkd/indexers.pem"
    /// `text` or `json`. If nil, it depends on whether standard error is a terminal.
    var logFormat: LogFormat?
    var hashing: HashingMode = .auto
    /// Whether something keeps the descriptors when supervisor and worker are killed. It has no flag: the supervisor
    /// finds it out, and tells its workers in `SupervisorProtocol.storeVariable`.
    var hasDescriptorStore = false

    /// The format of log lines.
    enum LogFormat: String, Sendable { case text, json }

    /// The request of a command line.
    enum Command: Equatable, Sendable {
        case run(GateOptions)
        case help
        case version
        /// The arguments were not understood. The message names the first wrong one.
        case usage(String)
    }

    private struct Option {
        let flag: String
        let help: String
        let set: @Sendable (inout GateOptions, String) -> Bool

        /// `CHUNKD_STATE_DIR` for `--state-dir`.
        var variable: String {
            "CHUNKD_" + flag.dropFirst(2).uppercased().map { $0 == "-" ? "_" : String($0) }.joined()
        }
    }

    private static let options: [Option] = [
        Option(flag: "--state-dir", help: "PATH state directory (default /var/lib/chunkd)") {
            $0.stateDirectory = $1
            return $1.hasPrefix("/")
        },
        Option(flag: "--run-dir", help: "PATH sockets (default /run/chunkd)") {
            $0.runDirectory = $1
            return $1.hasPrefix("/")
        },
        Option(flag: "--agent-user", help: "NAME user chunkd runs as, or UID:GID (default chunkd)") {
            $0.agentUser = $1
            return true
        },
        Option(flag: "--snapshotter-user", help: "NAME user chunksnap runs as, or UID:GID (default chunksnap)") {
            $0.snapshotterUser = $1
            return true
        },
        Option(
            flag: "--snapshotter-socket", help: "PATH socket for containerd (default snapshotter.sock in --run-dir)"
        ) {
            $0.snapshotterSocket = $1
            return $1.isEmpty || $1.hasPrefix("/")
        },
        Option(flag: "--engine", help: "NAME read engine: \(EngineName.list) (default auto)") {
            assign(&$0.engine, EngineName(rawValue: $1.lowercased()))
        },
        Option(flag: "--shards", help: "N fanotify groups, 1-32 (default 4)") {
            assign(&$0.shards, Int($1).flatMap { (1...32).contains($0) ? $0 : nil })
        },
        Option(flag: "--deadline", help: "TIME how long a read may wait for data, e.g. 500ms (default 30s)") {
            assign(&$0.deadlineMilliseconds, milliseconds($1))
        },
        Option(flag: "--agent-away-deadline", help: "TIME how long a read may wait if chunkd is down (default 120s)") {
            assign(&$0.agentAwayDeadlineMilliseconds, milliseconds($1))
        },
        Option(flag: "--read-ahead", help: "SIZE read-ahead of the mounts, e.g. 512KiB (default 512KiB)") {
            guard let bytes = Quantity.bytes($1), (4 << 10...16 << 20).contains(bytes) else { return false }
            $0.readAheadKiB = Int(bytes >> 10)
            return true
        },
        Option(flag: "--indexers", help: "PATH CAs of trusted indexers (default /etc/chunkd/indexers.pem)") {
            $0.indexers = $1
            return $1.isEmpty || $1.hasPrefix("/")
        },
        Option(flag: "--hashing", help: "MODE auto, batched (AVX2 or AVX-512) or single (OpenSSL) (default auto)") {
            assign(&$0.hashing, HashingMode(rawValue: $1.lowercased()))
        },
        Option(flag: "--log-format", help: "FORMAT text or json (default: text on a terminal)") {
            assign(&$0.logFormat, LogFormat(rawValue: $1.lowercased()).map(Optional.some))
        },
    ]

    private static func assign<Value>(_ target: inout Value, _ value: Value?) -> Bool {
        guard let value else { return false }
        target = value
        return true
    }

    /// `30s`, `500ms`, `1m30s`; at most an hour.
    private static func milliseconds(_ text: String) -> Int? {
        guard let value = Quantity.microseconds(text), (1000...3_600_000_000).contains(value) else { return nil }
        return Int(value / 1000)
    }

    /// Reads `--flag value`, `--flag=value` and `CHUNKD_FLAG` variables. Flags win over variables.
    static func parse(_ arguments: [String], environment: [String: String]) -> Command {
        let reading = Reading(arguments, environment: environment)
        if let first = reading.refused.first { return .usage(first) }
        return reading.question ?? .run(reading.options)
    }

    /// Reads the options of a process that must start in any case. Returns the options that were understood, and a
    /// message for each argument that was not.
    static func parseLeniently(
        _ arguments: [String], environment: [String: String]
    ) -> (options: GateOptions, refused: [String]) {
        let reading = Reading(arguments, environment: environment)
        return (reading.options, reading.refused)
    }

    /// The flags among the arguments, as variables. A program of another release ignores variables that it does not
    /// know, but would end at an unknown flag.
    static func variables(_ arguments: [String]) -> [String: String] {
        Reading(arguments, environment: [:]).variables
    }

    private struct Reading {
        var options = GateOptions()
        var variables: [String: String] = [:]
        var refused: [String] = []
        /// `--help` or `--version`; nothing after it is read.
        var question: Command?

        init(_ arguments: [String], environment: [String: String]) {
            for option in GateOptions.options {
                guard let value = environment[option.variable] else { continue }
                set(option, value, "\(option.variable)=\(value)")
            }
            options.hasDescriptorStore = environment[SupervisorProtocol.storeVariable] == "1"
            var rest = arguments[...]
            while question == nil, let argument = rest.popFirst() {
                if argument == "--help" || argument == "-h" {
                    question = .help
                } else if argument == "--version" {
                    question = .version
                } else {
                    read(argument, &rest)
                }
            }
        }

        private mutating func read(_ argument: String, _ rest: inout ArraySlice<String>) {
            let parts = argument.split(separator: "=", maxSplits: 1).map(String.init)
            guard let option = GateOptions.options.first(where: { $0.flag == parts.first }) else {
                refused.append("unknown argument \(argument)")
                // The value of the unknown argument is skipped, if it has one.
                if argument.hasPrefix("--"), parts.count == 1, rest.first?.hasPrefix("-") == false {
                    rest.removeFirst()
                }
                return
            }
            guard let value = (parts.count == 2 ? parts[1] : rest.popFirst()).map(PathArgument.path) else {
                return refused.append("\(option.flag) needs a value")
            }
            if set(option, value, "\(option.flag) \(value)") { variables[option.variable] = value }
        }

        @discardableResult
        private mutating func set(_ option: Option, _ value: String, _ shown: String) -> Bool {
            var changed = options
            guard option.set(&changed, value) else {
                refused.append("\(shown): invalid value")
                return false
            }
            options = changed
            return true
        }
    }

    /// The help of all options, each with its meaning on the next line.
    private static var optionHelp: String {
        options.map { option in
            let parts = option.help.split(separator: " ", maxSplits: 1)
            return "  \(option.flag) \(parts[0])\n      \(parts[1])"
        }.joined(separator: "\n")
    }

    /// The text of `--help`, for 80 columns.
    static var help: String {
        """
        OVERVIEW: Mounts images as EROFS; a read waits until its data is verified.

        USAGE: chunkgate [options]

        Runs as root and opens no network socket. chunkd connects to <run-dir>/gate.sock
        to supply data; chunksnap connects to <run-dir>/snapshots.sock for container
        snapshots.

        OPTIONS:
        \(optionHelp)
          --version
              print the version
          --help
              print this

        Every option is also a variable: --state-dir is CHUNKD_STATE_DIR. Flags win.
        In a flag, a PATH may be a file URL, such as file:///data%20disk.

        EXAMPLES:
          chunkgate
          chunkgate --state-dir /data/chunkd --agent-user 64710:64710 --deadline 10s

        Only one chunkgate can use a state directory; a second one refuses to start.
        SIGTERM stops it unless a partly fetched image is in use, in which case it names
        that image. SIGHUP replaces the worker process with the binary now on disk;
        blocked reads stay blocked and are served.
        """
    }
}
