import Installer
import Snapshotter
import Watchdog

@main
enum Chunksnap {
    static func main() {
        if CommandLine.arguments.dropFirst().first == "installer" { InstallerCommand.start() }
        if CommandLine.arguments.dropFirst().first == "watch" { WatchdogCommand.start() }
        SnapshotterCommand.start()
    }
}
