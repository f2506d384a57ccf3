// Helps the tests of scripts/build/install.sh, which run the script only on lab hosts that have their
// own root directory.

import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'
import type { ProcessResult } from '../../scripts/process.ts'
import type { Host, Lab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

export const installScript: string = join(import.meta.dirname, '../../scripts/build/install.sh')

/** Runs a shell script on a host. `$1` and the following parameters are the `words`. */
export function shell(host: Host, script: string, ...words: string[]): Promise<ProcessResult> {
  return host.run(['sh', '-ec', script, 'sh', ...words], 300_000)
}

/** Works like `shell`, but returns the output, and throws if the script fails. */
export async function mustShell(host: Host, script: string, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await shell(host, script, ...words)
  if (code !== 0) throw new Error(`${script} exited with ${code}:\n${stdout}${stderr}`)
  return stdout.trim()
}

/** Serves a directory to the hosts of a lab, and returns its URL. */
export async function serveDirectory(lab: Lab, directory: string): Promise<string> {
  const url = 'http://10.99.0.1:8000'
  lab.startOnSwitch('httpd', ['busybox', 'httpd', '-f', '-p', '8000', '-h', directory])
  await waitFor({ what: 'the web server', timeoutMs: 30_000 }, async () => {
    return (await lab.runOnSwitch(['curl', '-s', '--noproxy', '*', url])).code === 0
  })
  return url
}

/**
 * Creates a root directory that has only BusyBox, and thus no C library, package manager or zstd.
 * Returns the command prefix that enters it.
 */
export async function addBusyboxRoot(host: Host, name = 'busybox'): Promise<string> {
  const directory = join(host.directory, name)
  const create = `mkdir -p "$1/bin"; cd "$1"; mkdir tmp run proc sys dev; cp "$2" bin/busybox
    chroot . /bin/busybox --install -s /bin
    for path in proc sys dev; do mount --rbind /$path $path; done`
  const busybox = join(host.directory, 'busybox-program')
  copyFileSync('/bin/busybox', busybox)
  await mustShell(host, create, directory, busybox)
  return `env -u TMPDIR chroot ${directory}`
}

/** Checks that the manager lists these nodes as ready. */
export async function checkNodes(t: Test, manager: Host, names: readonly string[]): Promise<void> {
  const list = "agent node ls --format '{{.Hostname}} {{.Status}}' | sort"
  const expected = names.map((name) => `${name} Ready`).join('\n')
  await waitFor({ what: 'the nodes', timeoutMs: 120_000 }, async () => {
    return (await mustShell(manager, list)) === expected
  })
  t.pass(`the cluster has the nodes ${names.join(', ')}`)
}
