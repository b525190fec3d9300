/// The version of this release. Every program reports it with `--version`, in its log and as its user agent.
/// `scripts/version` reads this line for the packages, the image and the chart.
package let chunkdVersion = "0.6.0"
