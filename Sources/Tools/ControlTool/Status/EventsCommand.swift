import ArgumentParser
import ControlAPI
import LinuxSystem

struct EventsCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "events",
        abstract: "Show recent events on this node.",
        discussion: """
            EXAMPLES:
              chunkctl events
              chunkctl events --follow
              chunkctl events -o json | jq '.events[] | select(.kind == "peerQuarantined")'

            chunkd keeps the last 1,024 events since it started. Identical events within ten seconds are merged \
            (COUNT), unless the state changed between them. With --follow and -o json each event is one line.
            """)

    @Flag(name: [.customShort("f"), .long], help: "Keep printing new events until interrupted.")
    var follow = false

    @OptionGroup var common: CommonOptions

    /// Time between two requests with --follow.
    private static let interval = Duration.seconds(1)

    func run() async throws {
        let client = try common.client()
        let first = try await client.events(EventsRequest())
        guard follow else { return try Console.show(first, as: common.output) { EventsText.text(first) } }
        var reply = first
        while true {
            for event in reply.events { try show(event) }
            let last = reply.last
            try await Task.sleep(for: Self.interval)
            reply = try await client.events(EventsRequest(after: last))
            if reply.missed > 0 { Console.note("\(reply.missed) events were missed") }
        }
    }

    private func show(_ event: NodeEvent) throws {
        switch common.output {
        case .json: try Console.write(String(decoding: try ControlJSON.encode(Versioned(event)), as: UTF8.self))
        case .table: try Console.write(Table.plain(EventsText.line(event)))
        }
    }
}

/// The output of `chunkctl events` for people.
enum EventsText {
    static func text(_ reply: EventsReply) -> String {
        guard !reply.events.isEmpty else { return "nothing has happened since chunkd started" }
        let rows = reply.events.map {
            [time($0), Wording.words($0.kind.rawValue), "\($0.count)", ImagesText.abbreviated($0.subject), detail($0)]
        }
        return Table.render(header: ["TIME", "EVENT", "COUNT", "SUBJECT", "DETAIL"], rows: rows, right: [2])
    }

    static func line(_ event: NodeEvent) -> String {
        let times = event.count > 1 ? " (\(event.count) times)" : ""
        let subject = ImagesText.abbreviated(event.subject)
        return "\(time(event)) \(Wording.words(event.kind.rawValue))\(times): \(subject)"
            + (event.detail.isEmpty ? "" : ": \(detail(event))")
    }

    private static func detail(_ event: NodeEvent) -> String {
        event.kind == .sourceFailed ? Wording.words(event.detail) : event.detail
    }

    private static func time(_ event: NodeEvent) -> String { UTCTime.text(unixSeconds: event.unixSeconds) }
}
