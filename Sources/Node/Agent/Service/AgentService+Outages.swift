import ChunkResolution
import ControlAPI
import Fetching
import Images

/// The doctor's checks of how running images depend on their sources.
extension AgentService {
    /// Limit of images that a check names.
    private static let maxNamed: Int = 16

    func completionCheck() async -> DoctorCheck {
        let stranded: [StrandedImage] = await images.stranded.all()
        guard !stranded.isEmpty else {
            return DoctorCheck(name: "images", status: .ok, found: "no mounted image is known to have lost its sources")
        }
        var lines: [String] = stranded.prefix(Self.maxNamed).map { "\($0.name) cannot be completed: \($0.reason)" }
        if stranded.count > lines.count { lines.append("and \(stranded.count - lines.count) more") }
        return DoctorCheck(
            name: "images", status: .fail, found: lines.joined(separator: "; "),
            advice: "restore the image in its registry or free disk space, or replace its containers; "
                + "see docs/operate/alerts.md, ChunkdImageStranded")
    }

    func outageCheck() async -> DoctorCheck {
        guard let outage: FetchLimits.Outage = await pipeline.outage() else {
            return DoctorCheck(name: "outages", status: .ok, found: "reads fail after gate.deadline")
        }
        do throws(AgentError) { try await gate.checkExtension(outage) } catch {
            return DoctorCheck(
                name: "outages", status: .warn, found: "reads do not wait through outages: \(error.message)",
                advice: "upgrade chunkgate, and start it with the options of chunkctl gate-options")
        }
        return DoctorCheck(
            name: "outages", status: .ok,
            found: "reads wait up to \(outage.deadline.components.seconds) s for an unavailable source")
    }
}
