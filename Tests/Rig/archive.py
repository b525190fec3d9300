"""Downloads Debian packages for the images of the benchmarks, without installing them."""

import os

import rig


def make_merged_usr(tree: str) -> None:
    """Creates the directories that are symbolic links in Debian, even for packages that have files in them."""
    for link in ("bin", "lib", "lib32", "lib64", "libx32", "sbin"):
        os.makedirs(f"{tree}/usr/{link}")
        os.symlink("usr/" + link, f"{tree}/{link}")


class Archive:
    """Debian's packages of this machine's release, with lists of our own."""

    def __init__(self) -> None:
        directory = os.path.join(rig.WORK, "apt")
        self.debs = os.path.join(directory, "debs")
        for name in ("lists/partial", "cache/archives/partial", "sources", "debs"):
            os.makedirs(f"{directory}/{name}")
        targets = rig.run("apt-get", "indextargets", "--format", "$(REPO_URI) $(CODENAME)", "Created-By: Packages",
                          "Component: main").splitlines()
        source = next((line for line in targets if line.split()[0].rstrip("/").endswith("/debian")), None)
        if not source:
            raise rig.Failed("no archive of Debian among this machine's package sources")
        with open(f"{directory}/sources/suite.list", "w") as file:
            file.write(f"deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] {source} main\n")
        self.options: list[str] = []
        for option in (f"Dir::State::Lists={directory}/lists", f"Dir::Cache={directory}/cache", "Dir::Etc::SourceList=/dev/null",
                       f"Dir::Etc::SourceParts={directory}/sources", "Dir::State::status=/dev/null"):
            self.options += ["-o", option]
        rig.run("apt-get", *self.options, "update")

    def get(self, names: list[str]) -> list[str]:
        """Downloads packages and all that they depend on; their files, in the order of an installation."""
        plan = rig.run("apt-get", *self.options, "--simulate", "--no-install-recommends", "install", *names)
        chosen = [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]
        rig.run("apt-get", *self.options, "download", *chosen, cwd=self.debs, timeout=1800)
        files = {name.split("_")[0]: f"{self.debs}/{name}" for name in os.listdir(self.debs)}
        return [files[name] for name in chosen]
