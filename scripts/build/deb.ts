// Builds dist/skep_VERSION_ARCH.deb, a Debian package with the executable, its systemd unit, shell
// completions, man pages, manual and licences. `apt install ./skep_*.deb` installs the agent, and
// `agent init` or `agent join` starts it.
//
// Upgrading the package restarts the agent while the containers keep running and a manager stays
// unlocked. Removing the package stops the containers but keeps the state, so the node rejoins its
// cluster when the package is installed again. Purging the package deletes all state except volumes.

import {
  copyFileSync,
  globSync,
  mkdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { parseArgs } from 'node:util'
import { gzipSync } from 'node:zlib'
import { defaultSocket } from '../../agent/base/daemon-flags.ts'
import { needrestartPath, needrestartText } from '../../agent/daemon/needrestart.ts'
import { extraFilesOf } from '../../agent/daemon/replace/executable-paths.ts'
import { unitText } from '../../agent/daemon/service-unit.ts'
import { commitTimeMs } from './bundle.ts'
import { licenseFile } from './licenses.ts'
import { manualPages } from './man-pages.ts'
import { type Architecture, architectures, must } from './node-binary.ts'

const root = join(import.meta.dirname, '../..')
const dist = join(root, 'dist')
const program = '/usr/bin/agent'
const documents = '/usr/share/doc/skep'
export const debianNames: Readonly<Record<Architecture, string>> = { x64: 'amd64', arm64: 'arm64' }

/** The path at which each shell looks for completions. */
const completions = {
  bash: '/usr/share/bash-completion/completions/agent',
  zsh: '/usr/share/zsh/vendor-completions/_agent',
  fish: '/usr/share/fish/vendor_completions.d/agent.fish',
} as const

/** `agent init` writes this script on machines without systemd (agent/daemon/init-script.ts). */
const initScript = '/etc/init.d/skep'
/**
 * `agent init` writes this systemd unit if the command is given daemon flags. It creates the
 * symbolic link below with `systemctl enable` (agent/daemon/unit-installer.ts).
 */
const ownUnit = '/etc/systemd/system/skep.service'
const unitLink = '/etc/systemd/system/multi-user.target.wants/skep.service'
const hasSystemd = '[ -d /run/systemd/system ]'

/** dpkg runs these scripts with the current action as the first argument. */
const maintainerScripts = (version: string): Readonly<Record<string, string>> => ({
  preinst: `#!/bin/sh
set -e
# "agent upgrade" replaces the executable without dpkg, which still lists the version in $2.
if [ "$1" = upgrade ]; then
  found=$(${program} --version 2>/dev/null | sed -n 's/^Skep agent version //p')
  if [ -n "$found" ] && [ "$found" != "$2" ] && dpkg --compare-versions "$found" gt ${version}; then
    echo "skep: ${program} has been upgraded to version $found, which is newer than this package (${version})." >&2
    echo "skep: Install a package of version $found or later. To downgrade on purpose, remove ${program} first." >&2
    exit 1
  fi
fi
`,
  postinst: `#!/bin/sh
set -e
if [ "$1" = configure ]; then
  # A reload runs "agent restart", which keeps a manager unlocked. Early releases lack that command.
  if ${hasSystemd}; then
    systemctl daemon-reload
    systemctl try-reload-or-restart skep.service || systemctl try-restart skep.service
  elif [ -x ${initScript} ]; then
    ${program} restart --host unix://${defaultSocket} 2>/dev/null || ${initScript} try-restart
  fi
fi
`,
  prerm: `#!/bin/sh
set -e
if [ "$1" = remove ]; then ${program} stop; fi
if [ "$1" = remove ] && [ -e /var/lib/skep/manager.key ]; then
  echo "skep: This node is a manager. Purging the package deletes its copy of all services, secrets and configs, so keep another manager or a backup. Volumes stay." >&2
fi
`,
  postrm: `#!/bin/sh
set -e
if [ "$1" = remove ] || [ "$1" = purge ]; then rm -f ${extraFilesOf(program).join(' ')}; fi
if [ "$1" = purge ]; then
  # Remove the unit that "agent init" wrote, unless it starts another copy of the agent.
  if grep -qs '^ExecStart=${program} ' ${ownUnit}; then rm ${ownUnit}; fi
  [ -e ${ownUnit} ] || rm -f ${unitLink}
fi
if ${hasSystemd}; then systemctl daemon-reload; fi
if [ "$1" = purge ] && [ -d /var/lib/skep ]; then
  cd /var/lib/skep
  find . -mindepth 1 -maxdepth 1 ! -name runtime -exec rm -rf --one-file-system {} +
  if [ -d runtime ]; then
    find runtime -mindepth 1 -maxdepth 1 ! -name volumes -exec rm -rf --one-file-system {} +
  fi
  cd /
  # Remove these directories only if they are empty.
  rmdir /var/lib/skep/runtime/volumes /var/lib/skep/runtime /var/lib/skep 2>/dev/null || true
fi
if [ "$1" = purge ] && [ -e ${initScript} ]; then
  rm ${initScript}
  update-rc.d skep remove
fi
`,
})

/** Packs the executable in dist, and writes the package into `directory`. */
export async function packDebian(arch: Architecture, directory: string): Promise<void> {
  const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as {
    readonly version: string
  }
  const executable = join(dist, arch === process.arch ? 'agent' : `agent-${arch}`)
  const output = join(directory, `skep_${version}_${debianNames[arch]}.deb`)
  const work = `${output}.${process.pid}`
  const add = (path: string, content: string | Uint8Array, mode = 0o644): void => {
    mkdirSync(dirname(join(work, path)), { recursive: true, mode: 0o755 })
    writeFileSync(join(work, path), content, { mode })
  }
  try {
    add(program, '', 0o755)
    copyFileSync(executable, join(work, program))
    add('/usr/lib/systemd/system/skep.service', unitText([program, 'daemon']))
    add(needrestartPath, needrestartText)
    add('/DEBIAN/conffiles', `${needrestartPath}\n`)
    for (const [shell, path] of Object.entries(completions)) {
      const source = join(root, 'agent/main.ts')
      add(path, await must(process.execPath, [source, 'completion', shell]))
    }
    for (const [name, text] of await manualPages(version)) {
      add(`/usr/share/man/man1/${name}.1.gz`, gzipSync(text, { level: 9 }))
    }
    // The files keep their relative paths, so that the links between them work.
    for (const path of [
      'README.md',
      'CHANGELOG.md',
      'SECURITY.md',
      ...globSync('docs/**/*.*', { cwd: root }),
    ]) {
      add(join(documents, path), readFileSync(join(root, path)))
    }
    add(join(documents, 'copyright'), readFileSync(join(dist, licenseFile)))
    const bytes = statSync(executable).size
    add('/DEBIAN/control', control({ version, arch, bytes }))
    for (const [name, text] of Object.entries(maintainerScripts(version)))
      add(`/DEBIAN/${name}`, text, 0o755)
    const env = { ...process.env, SOURCE_DATE_EPOCH: String((await commitTimeMs()) / 1_000) }
    // Stronger compression would take a minute and save only 10%.
    await must('dpkg-deb', ['--root-owner-group', '-Zxz', '-z1', '--build', work, output], env)
    console.log(`package: ${output}, ${(statSync(output).size / 1e6).toFixed(1)} MB`)
  } finally {
    rmSync(work, { recursive: true, force: true })
  }
}

function control(of: {
  readonly version: string
  readonly arch: Architecture
  readonly bytes: number
}): string {
  return `Package: skep
Version: ${of.version}
Architecture: ${debianNames[of.arch]}
Maintainer: Skep
Installed-Size: ${Math.ceil(of.bytes / 1024)}
Depends: libc6 (>= 2.28), libstdc++6, libgcc-s1
Section: admin
Priority: optional
Description: container orchestrator for small clusters
 Skep runs services, stacks, encrypted networks and published ports on a few
 machines, with or without Docker. Docker Swarm commands and stack files work
 unchanged. Run "agent init" to create a cluster, or "agent join" to add this
 machine to an existing cluster.
`
}

if (import.meta.main) {
  const { values } = parseArgs({ options: { arch: { type: 'string', default: process.arch } } })
  const arch = architectures.find((known) => known === values.arch)
  if (arch === undefined) {
    throw new Error(`package: ARCH=${values.arch} is not one of ${architectures.join(', ')}`)
  }
  await packDebian(arch, dist)
}
