// Sets up a real ssh and sshd for tests. The remote host "far" is this machine: ssh starts sshd
// itself and talks to it through pipes, so no port is needed.

import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir, userInfo } from 'node:os'
import { join } from 'node:path'
import type { Test } from 'tap'
import { agentCommand } from './agent.ts'

const [ssh, sshd] = [pathOf('ssh'), pathOf('sshd')]
export const hasSsh: boolean = ssh !== '' && sshd !== ''

/**
 * Adds an `ssh` that connects to "far" to the PATH of this process and its children. A socket path
 * may be appended to `url`. `forcedCommand` replaces every command that the client asks for.
 */
export function prepareSsh(
  test: Pick<Test, 'teardown'>,
  forcedCommand?: string,
): {
  readonly url: string
  readonly countLogins: () => number
  /**
   * Returns the pid of each sshd that was started. There is one for each connection, however many
   * commands it carries.
   */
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
Subsystem sftp internal-sftp
ForceCommand ${forcedCommand ?? 'none'}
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
  // An sshd that runs as root requires this directory, which Debian's service normally creates.
  if (process.getuid?.() === 0) mkdirSync('/run/sshd', { recursive: true })
  return {
    url: `ssh://${userInfo().username}@far:22`,
    countLogins: () => statSync(logins).size,
    servers: () => readFileSync(servers, 'utf8').match(/\d+/g) ?? [],
  }
}

/** Returns the path of a program, or '' if it is not installed. */
function pathOf(name: string): string {
  return spawnSync('sh', ['-c', `command -v ${name}`], { encoding: 'utf8' }).stdout.trim()
}
