/// The version of this release. Every program reports it with `--version`, in its log and as its user agent.
/// `scripts/version` reads this line for the packages, the image and the chart.
package let chunkdVersion = "0.7.0"

/// The oldest release from which a running node upgrades. `scripts/version previous` reads this line.
package let previousRelease = "0.6.0"

/// The number in `<state>/gate/FORMAT`. It covers the stored data of all programs: a release that writes anything that
/// its predecessor cannot open must raise it, so that a rollback is refused. `scripts/version format` reads this line.
package let storedFormat = 1
