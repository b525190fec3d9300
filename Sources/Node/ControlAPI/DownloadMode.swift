/// When the data of a mount or a volume is downloaded.
package enum DownloadMode: String, Codable, CaseIterable, Sendable {
    /// After the mount, into reserved space. The mount is refused if the image does not fit.
    case background
    /// Only when it is read, and only while `quota.minFree` of the disk stays free.
    case onDemand = "on-demand"
    /// Before the mount.
    case complete
}
