// Provides a cluster for tests of `agent upgrade` on a virtual machine. The machine is a worker that
// serves a page. Its manager runs on a lab host, so it stays up while the machine has no power.

import { createHash } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'
import { present } from '../../../core/base/assert.ts'
import type { NodeProgress, UpgradeProgress } from '../../../core/status/upgrade-progress.ts'
import { freshAgent } from '../../../scripts/build/fresh-agent.ts'
import { type MachineName, machineParts, machineSkipReason } from '../../../scripts/lab/machines.ts'
import { type Agent, startAgent } from '../agent.ts'
import { type Variant, writeVariant } from '../executables.ts'
import { savedImage } from '../images/image-store.ts'
import { imageArchive, webImage } from '../images/images.ts'
import { type Lab, openLab } from '../lab.ts'
import { waitFor } from '../wait.ts'
import { type Machine, startMachine } from './machine.ts'
import { awaitPage, patience, waitMs } from './machine-story.ts'

export const installedPath = '/usr/local/bin/agent'
/** A trial lasts longer on a slow machine. Under emulation, its limit can exceed 15 minutes. */
const trialMsMax = 3 * waitMs
const web = 'nigelpoulton/ddd-web:1.0'

export interface Executable {
  readonly path: string
  readonly version: string
  readonly sha256: string
}

/** Returns the reason to skip a kind of machine, or false if MACHINES selects it. */
export function skipReasonOf(name: MachineName): string | false {
  const asked = (process.env['MACHINES'] ?? '').split(' ')
  const isAsked = asked.includes('all') || asked.includes(name)
  return machineSkipReason() ?? (isAsked ? false : 'part of "make machines"')
}

/** Writes a variant of the agent under test. A higher `major`, from 1 to 9, is a newer version. */
export async function writeExecutable(
  lab: Lab,
  major: number,
  variant: Pick<Variant, 'fault' | 'prelude'> = {},
): Promise<Executable> {
  const path = join(lab.directory, `agent-${major}`)
  const from = await freshAgent()
  const real = /version (\S+)/.exec((await lab.runOnSwitch([from, '--version'])).stdout)?.[1]
  const version = present(real, 'the version').replace(/^\d/, String(major))
  writeVariant(path, { ...variant, from, version })
  return { path, version, sha256: createHash('sha256').update(readFileSync(path)).digest('hex') }
}

/** Loads the image of the page on the machine. */
export async function loadPageImage(lab: Lab, machine: Machine): Promise<void> {
  const images = join(lab.directory, 'images.tar')
  const plan = webImage('1.0')
  const config = { Cmd: plan.command }
  writeFileSync(images, savedImage({ layers: [imageArchive(plan)], names: [web], config }))
  await machine.copy(images, 'images.tar')
  await machine.must('agent image load -i images.tar')
}

/** The arguments that create the service of the page. */
export const createPage = `service create --detach --name web-fe --mode global -p 8080:8080 ${web}`

/** Returns the process of the page's container and the time at which that process started. */
export function containerOf(machine: Machine): Promise<string> {
  return machine.must('cut -d " " -f 1,22 /proc/$(pgrep --oldest -x httpd)/stat')
}

/** Returns the hash of each executable at and beside `path`, by the suffix of its name. */
export async function executablesOn(
  machine: Machine,
  path = installedPath,
): Promise<Readonly<Record<string, string>>> {
  const lines = (await machine.must(`sha256sum ${path}*`)).split('\n')
  return Object.fromEntries(lines.map((line) => [line.slice(66 + path.length), line.slice(0, 64)]))
}

export interface UpgradeSite {
  readonly lab: Lab
  readonly manager: Agent
  readonly machine: Machine
  /** The executable with which the machine joined. */
  readonly first: Executable
  /** Runs `agent upgrade` for the machine only, without waiting. */
  readonly start: (file: Executable, monitor?: string) => Promise<unknown>
  readonly progress: () => Promise<UpgradeProgress>
  /** Waits until the machine has reported the result of its turn. */
  readonly awaitResult: () => Promise<NodeProgress>
  /** Returns the progress and the end of the machine's log, for error messages. */
  readonly describe: () => Promise<string>
}

/** `prelude` is JavaScript that runs before the daemon of the machine's first executable. */
export async function openUpgradeSite(
  t: Test,
  name: MachineName,
  prelude = '',
): Promise<UpgradeSite> {
  const [agent, parts] = [await freshAgent(), await machineParts(name)]
  const lab = await openLab({ hosts: 1 })
  t.teardown(() => lab.close())
  const manager = await startAgent(lab.host(0), {
    command: [agent],
    flags: ['--runtime', 'embedded'],
  })
  await manager.mustCli('swarm', 'init', '--availability', 'drain')
  const first = await writeExecutable(lab, 1, { prelude })
  const machine = await startMachine(lab, { number: 1, parts })
  await machine.copy(first.path, installedPath)
  if (name === 'selinux') await machine.must('setsebool -P allow_execmem on', waitMs)
  const token = await manager.mustCli('token', 'worker', '--quiet')
  // The handshake may time out if the machine gets only a small share of a CPU.
  await waitFor({ what: 'join', ...patience }, () => machine.must(`agent join ${token}`))
  await loadPageImage(lab, machine)
  await manager.mustCli(...createPage.split(' '))
  await awaitPage(lab, machine)
  // The test's own files must survive a power cut.
  await machine.must('sync')

  const progress = async (): Promise<UpgradeProgress> =>
    (await manager.json({ path: '/skep/upgrade' })) as UpgradeProgress
  const describe = async (): Promise<string> => {
    const log = '{ journalctl -u skep -o short-monotonic || cat /var/lib/skep/agent.log; } 2>&1'
    const { stdout } = await machine.run(`${log} | tail -n 60`, 60_000)
    return `${JSON.stringify(await progress())}\n${stdout}`
  }
  return {
    lab,
    manager,
    machine,
    first,
    progress,
    describe,
    start: ({ path }, monitor = '1s') =>
      manager.mustCli('upgrade', '--detach', '--node', machine.name, '--monitor', monitor, path),
    awaitResult: () =>
      waitFor(
        { what: 'result of the upgrade', timeoutMs: trialMsMax, everyMs: 500, describe },
        async () => {
          // The managers also mark a node as failed if it is overdue, but the node has not reported then.
          return (await progress()).Nodes.find(
            ({ State, Message }) =>
              ['done', 'failed', 'postponed', 'unable'].includes(State) &&
              !Message.includes('has not returned'),
          )
        },
      ),
  }
}
