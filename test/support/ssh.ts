// A real ssh and sshd. The other machine, "far", is this one: ssh starts the sshd itself and talks to it through
// pipes, so that no port is taken.

import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir, userInfo } from 'node:os'
import { join } from 'node:path'
import type { Test } from 'tap'
import { agentCommand } from './agent.ts'

const [ssh, sshd] = [pathOf('ssh'), pathOf('sshd')]
export const hasSsh: boolean = ssh !== '' && sshd !== ''

/** Puts an `ssh` that leads there into PATH, for this process and its children. A socket's path may follow `url`. */
export function prepareSsh(test: Pick<Test, 'teardown'>): {
  readonly url: string
  readonly countLogins: () => number
  /** The pid of each sshd that was started: one for each connection, however many commands it carries. */
  readonly servers: () => readonly string[]
} {
  const directory = mkdtempSync(join(tmpdir(), 'skep-ssh-'))
  test.teardown(() => rmSync(directory, { recursive: true }))
  const program = (name: string, text: string): void =>
    writeFileSync(join(directory, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 })
  const logins = join(directory, 'logins')
  writeFileSync(logins, '')
  program('agent', `echo >>${logins}\nexec ${agentCommand().join(' ')} "$@"`)
  const servers = join(directory, 'servers')
  writeFileSync(servers, '')
  program('far', `echo $$ >>${servers}\nexec ${sshd} -i -f ${directory}/server`)
  program('ssh', `exec ${ssh} -F ${directory}/client "$@"`)
  process.env['PATH'] = `${directory}:${process.env['PATH']}`
  for (const key of ['host-key', 'user-key']) {
    spawnSync('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-f', join(directory, key)])
  }
  const server = `HostKey ${directory}/host-key
AuthorizedKeysFile ${directory}/user-key.pub
StrictModes no
SetEnv PATH=${process.env['PATH']}`
  writeFileSync(join(directory, 'server'), server)
  const client = `LogLevel ERROR
IdentityFile ${directory}/user-key
UserKnownHostsFile ${directory}/known
StrictHostKeyChecking accept-new
Host far
  ProxyCommand ${directory}/far
Host *
  ProxyCommand false`
  writeFileSync(join(directory, 'client'), client)
  // Debian's service makes it when it starts; an sshd of root's does not go on without.
  if (process.getuid?.() === 0) mkdirSync('/run/sshd', { recursive: true })
  return {
    url: `ssh://${userInfo().username}@far:22`,
    countLogins: () => statSync(logins).size,
    servers: () => readFileSync(servers, 'utf8').match(/\d+/g) ?? [],
  }
}

/** Where a program is; '' if this machine has none of that name. */
function pathOf(name: string): string {
  return spawnSync('sh', ['-c', `command -v ${name}`], { encoding: 'utf8' }).stdout.trim()
}
