internal import ChunkCore
internal import Containerd
internal import LinuxSystem
internal import Logging
internal import NIOCore
internal import SwiftProtobuf

/// The kubelet's plugin registration, and CSI's Identity and Node services. `VolumeService` does the work.
struct CSIProvider: Sendable {
    static let driverName: String = "csi.chunkd.dev"

    let service: VolumeService
    /// Receives the kubelet's reason for rejecting the driver.
    let onRejection: @Sendable (String) -> Void

    @Sendable func answer(_ path: String, _ request: ByteBuffer) async -> Result<ByteBuffer, RPCError> {
        do {
            let message: any Message = try await perform(path, request)
            var answer: ByteBuffer = ByteBuffer()
            try CallMessages.write(message, to: &answer)
            return .success(answer)
        } catch let error as RPCError { return .failure(error) } catch {
            service.logger.error("a call failed", metadata: ["method": "\(path)", "error": "\(error)"])
            return .failure(RPCError(.unavailable, "\(error)"))
        }
    }

    private func perform(_ path: String, _ body: ByteBuffer) async throws -> any Message {
        switch path {
        case "/pluginregistration.Registration/GetInfo":
            return CSIPluginInfo.with {
                $0.type = "CSIPlugin"
                $0.name = Self.driverName
                $0.supportedVersions = ["1.0.0"]
            }
        case "/pluginregistration.Registration/NotifyRegistrationStatus":
            let status: CSIRegistrationStatus = try CallMessages.readOne(body, as: CSIRegistrationStatus.self)
            if status.pluginRegistered {
                service.logger.info("registered with the kubelet")
            } else {
                onRejection(status.error)
            }
        case "/csi.v1.Identity/GetPluginInfo":
            return CSIGetPluginInfoResponse.with {
                $0.name = Self.driverName
                $0.vendorVersion = "\(chunkdVersion)"
            }
        // Empty responses mean that the driver is ready and has no optional capabilities.
        case "/csi.v1.Identity/Probe", "/csi.v1.Identity/GetPluginCapabilities", "/csi.v1.Node/NodeGetCapabilities":
            break
        case "/csi.v1.Node/NodeGetInfo": return CSINodeGetInfoResponse.with { $0.nodeID = HostSystem.nodeName }
        case "/csi.v1.Node/NodePublishVolume":
            let request: CSINodePublishVolumeRequest = try CallMessages.readOne(
                body, as: CSINodePublishVolumeRequest.self)
            try Self.check(request)
            try await service.publish(
                at: request.targetPath, attributes: request.volumeContext, secret: request.secrets)
        case "/csi.v1.Node/NodeUnpublishVolume":
            let request = try CallMessages.readOne(body, as: CSINodeUnpublishVolumeRequest.self)
            guard !request.volumeID.isEmpty else { throw RPCError(.invalidArgument, "volume_id is required") }
            try service.unpublish(at: request.targetPath)
        default: throw RPCError(.unimplemented, "no method \(path)")
        }
        return Google_Protobuf_Empty()
    }

    /// Refuses what a read-only file system cannot be. The kubelet asks for every inline volume as for a writer.
    private static func check(_ request: CSINodePublishVolumeRequest) throws(RPCError) {
        let wanted: CSIVolumeCapability = request.volumeCapability
        guard !request.volumeID.isEmpty, wanted.hasAccessMode, wanted.hasMount || wanted.hasBlock else {
            throw RPCError(.invalidArgument, "volume_id and volume_capability are required")
        }
        guard !wanted.hasBlock else { throw RPCError(.failedPrecondition, "volumeMode must be Filesystem") }
        guard wanted.mount.mountFlags.allSatisfy(["ro", "nosuid", "nodev"].contains) else {
            throw RPCError(.failedPrecondition, "mountOptions: only ro, nosuid and nodev are supported, and always set")
        }
        let isPersistent: Bool = request.volumeContext[VolumeSource.kubeletPrefix + "ephemeral"] == "false"
        guard !isPersistent || request.readonly || [2, 3].contains(wanted.accessMode.mode) else {
            throw RPCError(.failedPrecondition, "the volume cannot be written: set accessModes to ReadOnlyMany")
        }
    }
}
