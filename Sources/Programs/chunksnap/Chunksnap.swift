import Installer
import Snapshotter

@main
enum Chunksnap {
    static func main() {
        if CommandLine.arguments.dropFirst().first == "installer" { InstallerCommand.start() }
        SnapshotterCommand.start()
    }
}
