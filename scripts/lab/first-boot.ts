// Usage: first-boot.ts DIRECTORY ROOT KIND. Creates a virtual machine from a root directory, boots
// it, and runs the setup command for KIND. It then saves the machine's disk and memory in
// DIRECTORY. scripts/lab/machines.ts holds a lock while it runs this script.

import { existsSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { hostsFile, openLab, resolvConf } from '../../test/support/lab.ts'
import { startMachine } from '../../test/support/machines/machine.ts'
import { run } from '../process.ts'
import {
  diskScripts,
  type MachineKind,
  type MachineName,
  machineKinds,
  partsIn,
} from './machines.ts'

const timeoutMs = 10 * 60_000

const [directory = '', root = '', name = ''] = process.argv.slice(2)
const kindName = name as MachineName
const kind: MachineKind = machineKinds[kindName]
// Another process may have built the machine while this process was waiting for the lock.
if (!existsSync(directory)) await build()

async function build(): Promise<void> {
  const part = `${directory}.part`
  rmSync(part, { recursive: true, force: true })
  mkdirSync(part)
  const lab = await openLab({ hosts: 0 })
  try {
    const [resolv, hosts] = [join(lab.directory, 'resolv.conf'), join(lab.directory, 'hosts')]
    writeFileSync(resolv, resolvConf)
    writeFileSync(hosts, hostsFile('machine'))
    const words = [
      '--mount',
      '--propagation',
      'private',
      'bash',
      diskScripts[kind.architecture ?? 'x64'],
    ]
    const made = await run('unshare', [...words, root, part, resolv, hosts], { timeoutMs })
    if (made.code !== 0) throw new Error(`${made.stderr}${made.stdout}`)
    const parts = partsIn(part, kindName)
    if (parts.memory !== undefined) {
      const machine = await startMachine(lab, { number: 1, parts, isFirst: true })
      if (kind.setup !== undefined) await machine.must(kind.setup, timeoutMs)
      await machine.save(parts.memory)
    }
  } catch (error) {
    rmSync(part, { recursive: true, force: true })
    throw error
  } finally {
    lab.close()
  }
  renameSync(part, directory)
}
