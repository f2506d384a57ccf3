// Compares what programs see on the two runtimes, on a virtual machine with cgroup v2, systemd and
// AppArmor. Both Docker and the agent run as the system services that their users install.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { machineParts, machineSkipReason } from '../../scripts/lab/machines.ts'
import { collectViews, compareViews, probeArchive, type Views } from '../support/container-view.ts'
import { openLab } from '../support/lab.ts'
import { startMachine } from '../support/machines/machine.ts'

const isAsked = /\b(all|docker)\b/.test(process.env['MACHINES'] ?? '')
const skip = machineSkipReason() ?? (isAsked ? false : 'part of "make machines"')

t.test('with cgroup v2, programs see the same on both runtimes', { skip }, async (t) => {
  const [agent, parts] = [await freshAgent(), await machineParts('docker')]
  const lab = await openLab({ hosts: 1 })
  t.teardown(() => lab.close())
  const machine = await startMachine(lab, { number: 1, parts })
  const archive = '/root/probe.tar'
  writeFileSync(join(lab.directory, 'probe.tar'), probeArchive())
  await machine.copy(join(lab.directory, 'probe.tar'), archive)
  await machine.copy(agent, '/usr/local/bin/agent')
  t.equal(await machine.must('stat -f -c %T /sys/fs/cgroup'), 'cgroup2fs')

  const viewsOn = async (runtime: string): Promise<Views> => {
    await machine.must(`agent init --runtime ${runtime}`)
    const shell = (line: string): Promise<string> => machine.must(line)
    const node = {
      shell,
      archive,
      url: 'unix:///run/skep/agent.sock',
      directory: `/srv/${runtime}`,
    }
    const views = await collectViews(node, 10 * 60_000)
    await machine.must('agent uninstall --force')
    return views
  }
  // The built-in runtime goes first, because Docker enables cgroup controllers for the whole machine.
  const embedded = await viewsOn('embedded')
  compareViews(t, { embedded, docker: await viewsOn('docker') })
})
