// Helpers that the tests on virtual machines share. They build the Debian package, and wait for the
// README's sample page and for a container that records its own shutdown.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'
import { EACCES } from '../../../net/linux/constants.ts'
import { freshAgent } from '../../../scripts/build/fresh-agent.ts'
import type { Architecture } from '../../../scripts/build/node-binary.ts'
import { run } from '../../../scripts/process.ts'
import { socketProgram } from '../i386-program.ts'
import type { Lab } from '../lab.ts'
import { waitFor } from '../wait.ts'
import type { Machine } from './machine.ts'

/** The time limit for one step on an emulated machine that shares its CPU. */
export const waitMs = 10 * 60_000
/**
 * Polling is infrequent, because each check takes half a second of the machine's CPU away from the
 * awaited work.
 */
export const patience = { timeoutMs: waitMs, everyMs: 2_000 } as const

/**
 * Returns a function that logs a step to the test's output, with the seconds elapsed since this
 * call.
 */
export function startNotes(t: Test): (done: string) => void {
  const started = performance.now()
  return (done) => t.comment(`${((performance.now() - started) / 1000).toFixed(0)} s: ${done}`)
}

/** Builds the Debian package and returns its path. */
export async function freshPackage(arch: Architecture): Promise<string> {
  await freshAgent(arch)
  const script = join(import.meta.dirname, '../../../scripts/build/deb.ts')
  const built = await run(process.execPath, [script, '--arch', arch], { timeoutMs: waitMs })
  const path = /^package: (\S+\.deb),/m.exec(built.stdout)?.[1]
  if (path === undefined) throw new Error(`${built.stderr}${built.stdout}`)
  return path
}

/** Waits until an external client can fetch the page from the machine, and returns the page. */
export function awaitPage(lab: Lab, machine: Machine): Promise<string> {
  const url = `http://${machine.address}:8080/`
  const curl = ['curl', '--silent', '--show-error', '--fail', '--max-time', '20', url]
  const describe = async (): Promise<string> =>
    (await machine.run('agent service ps web-fe; agent node logs self | tail -n 40')).stdout
  return waitFor({ what: url, ...patience, describe }, async () => {
    const got = await lab.runOnSwitch(curl)
    if (got.code !== 0) throw new Error(got.stderr)
    return got.stdout
  })
}

/** Gives the web service a private domain name, which needs no public CA. */
export async function addPageDomain(machine: Machine): Promise<void> {
  await machine.must('agent service update --label-add skep.host=web.lan web-fe', waitMs)
}

/**
 * Waits until an external client that trusts the cluster's internal CA can fetch the page by name
 * over HTTP/2.
 */
export async function awaitNamedPage(lab: Lab, machine: Machine, manager = machine): Promise<void> {
  const root = join(lab.directory, 'root.pem')
  writeFileSync(
    root,
    await waitFor({ what: 'the root', ...patience }, () => manager.must('agent host ca')),
  )
  const curl = [
    ...['curl', '--silent', '--show-error', '--max-time', '20', '--noproxy', '*', '--cacert', root],
    ...[
      '--resolve',
      `web.lan:443:${machine.address}`,
      '--write-out',
      'by %{http_version}',
      'https://web.lan/',
    ],
  ]
  const describe = async (): Promise<string> =>
    (await machine.run('agent host ls 2>&1; agent node logs self | tail -n 40')).stdout
  await waitFor({ what: 'the page by its name', ...patience, describe }, async () => {
    const { stdout, stderr } = await lab.runOnSwitch(curl)
    if (/ddd-web version.*by 2$/s.test(stdout)) return true
    throw new Error(stderr + stdout)
  })
}

/**
 * Waits until the container that records its own shutdown is running on the machine, and returns
 * its pid.
 */
export function awaitKeeper(machine: Machine): Promise<string> {
  const what = `container of keeper on ${machine.name}`
  return waitFor({ what, ...patience }, () => machine.must('pgrep -f "^sleep 1000000"'))
}

/**
 * Checks which sockets a 32-bit program can open through socketcall, whose arguments seccomp cannot
 * inspect. `inContainer` returns the command line that runs a program in a container on the
 * machine.
 */
export async function checkI386Sockets(
  t: Test,
  machine: Machine,
  inContainer: (words: string) => string,
): Promise<void> {
  const kinds = [
    { name: 'AF_INET', family: 2, type: 1, error: 0 },
    { name: 'AF_ALG', family: 38, type: 5, error: EACCES },
    { name: 'AF_VSOCK', family: 40, type: 1, error: EACCES },
  ]
  const lines = kinds.map(({ name, ...kind }) => {
    const bytes = [...socketProgram(kind)].map((byte) => `\\${byte.toString(8)}`).join('')
    return `printf "${bytes}" >/${name}; chmod +x /${name}; /${name}; echo ${name} $?`
  })
  const said = await machine.must(inContainer(`sh -c '${lines.join('; ')}'`))
  t.equal(said, kinds.map(({ name, error }) => `${name} ${error}`).join('\n'))
}
