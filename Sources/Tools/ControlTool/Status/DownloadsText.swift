import ControlAPI

/// The table of running downloads, in `images`, `stat` and `top`.
enum DownloadsText {
    private static let sources: [String: String] = ["both": "peers and origin"]

    /// Empty if there are none.
    static func parts(_ downloads: [DownloadStatus]?) -> [String] {
        guard let downloads else { return [] }
        let rows: [[String]] = downloads.map { download in
            [
                ImagesText.name([download.reference]), Table.bytes(download.totalBytes),
                Table.percent(download.doneBytes, of: download.totalBytes),
                download.source.map { sources[$0] ?? $0 } ?? "-",
                download.isRetrying ? "retrying" : download.secondsLeft.map(Table.seconds) ?? "-",
                download.lastError ?? "-",
            ]
        }
        return [
            Table.render(
                header: ["DOWNLOADING", "SIZE", "%", "FROM", "LEFT", "LAST ERROR"], rows: rows, right: [1, 2])
        ]
    }
}
