// Tests Skep on less common virtual machines: without systemd, with SELinux, and on arm64 with
// large pages. `make machines` runs these tests, and MACHINES selects among them.

import { writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import {
  type MachineParts,
  machineKinds,
  machineParts,
  machineSkipReason,
  otherInits,
} from '../../scripts/lab/machines.ts'
import { i386Output, i386Program } from '../support/i386-program.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive, webImage } from '../support/images/images.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { type Machine, startMachine } from '../support/machines/machine.ts'
import {
  addPageDomain,
  awaitKeeper,
  awaitNamedPage,
  awaitPage,
  freshPackage,
  startNotes,
  waitMs,
} from '../support/machines/machine-story.ts'
import { waitFor } from '../support/wait.ts'
import { checkSelinux } from './selinux.ts'

const asked = (process.env['MACHINES'] ?? '').split(' ')
const web = 'nigelpoulton/ddd-web:1.0'
const keeper = "trap 'echo told >>/notes/log; exit 0' TERM; sleep 1000000 & wait"
const programs = {
  sysvinit: '/usr/local/bin/agent',
  selinux: '/root/agent',
  arm64: '/usr/bin/agent',
} as const

for (const name of otherInits) {
  const isAsked = asked.includes('all') || asked.includes(name)
  const skip = machineSkipReason() ?? (isAsked ? false : 'part of "make machines"')
  await t.test(machineKinds[name].about, { skip }, async (t) => {
    const note = startNotes(t)
    const agent = name === 'arm64' ? await freshPackage('arm64') : await freshAgent()
    const parts = await machineParts(name)
    const lab = await openLab({ hosts: 0 })
    t.teardown(() => lab.close())
    const machine = await startMachine(lab, { number: 1, parts })
    note('the machine is up')
    const program = programs[name]
    await machine.copy(agent, name === 'arm64' ? 'skep.deb' : program)
    if (name === 'arm64') await machine.must('dpkg -i skep.deb', waitMs)
    note('the agent is there')
    if (name === 'selinux') await allowCompiledCode(t, machine, program)
    const said = await machine.run(`${program} init`, waitMs)
    t.equal(said.code, 0, `${said.stderr}${said.stdout}`)
    note('the cluster is created')
    await runServices(t, { lab, machine, parts, name })
    note('services run')
    await addPageDomain(machine)
    await awaitNamedPage(lab, machine)
    note('the host name responds')
    if (name === 'selinux') await checkSelinux(t, machine, said.stderr)
    else if (name === 'sysvinit') await checkScript(t, lab, machine, said.stderr)
    else await checkArm64(t, machine, said.stderr)

    // The arm64 machine has no supported init system, so its agent would not start after a reboot.
    if (name !== 'arm64') {
      const from = machine.console().length
      await machine.reboot()
      note('rebooted')
      t.notMatch(machine.console().slice(from), /Waiting for process|SIGKILL to PID/)
      await awaitPage(lab, machine)
      await awaitKeeper(machine)
      t.match(await machine.must('cat /var/lib/skep/runtime/volumes/notes/_data/log'), /told$/)
      note('all services are running again')
    }

    await machine.must('agent uninstall --force --remove-volumes', 3 * waitMs)
    if (name === 'selinux') t.notMatch(await machine.must('semodule -l'), /^skep$/m)
    const left = ['/var/lib/skep', '/run/skep', '/run/skep.pid', '/sys/fs/cgroup/skep']
    const starters = '/etc/init.d/skep /etc/rc?.d/*skep /etc/systemd/system/skep.service'
    t.equal((await machine.run(`ls -d ${left.join(' ')} ${starters} 2>/dev/null`)).stdout, '')
    t.equal((await machine.run('pgrep -x agent')).stdout, '')
  })
}

interface Setup {
  readonly lab: Lab
  readonly machine: Machine
  readonly parts: MachineParts
  readonly name: (typeof otherInits)[number]
}

/** Starts a web service with three replicas and a service that records SIGTERM. */
async function runServices(t: Test, { lab, machine, parts, name }: Setup): Promise<void> {
  const images = join(lab.directory, 'images.tar')
  const plan = webImage('1.0')
  const named = { names: [web], config: { Cmd: plan.command } }
  const foreign = (): Uint8Array => imageArchive(plan, join(dirname(parts.disk), 'busybox'))
  const saved =
    name === 'arm64'
      ? savedImage({ ...named, layers: [foreign()], architecture: 'arm64' })
      : savedImage({ ...named, layers: [imageArchive(plan)] })
  writeFileSync(images, saved)
  await machine.copy(images, 'images.tar')
  await machine.must('agent image load -i images.tar')
  await machine.must(`agent service create --detach --name web-fe -p 8080:8080 --replicas 3 ${web}`)
  t.match(await awaitPage(lab, machine), 'ddd-web version 1.0 on')
  const notes = '--mount type=volume,source=notes,target=/notes'
  await machine.must(`agent service create --name keeper ${notes} ${web} sh -c "${keeper}"`)
  if (name === 'arm64') return
  const narrow = join(lab.directory, 'narrow')
  writeFileSync(narrow, i386Program(), { mode: 0o755 })
  await machine.copy(narrow, '/srv/narrow')
  const mount = '--mount type=bind,source=/srv,target=/srv,readonly'
  const once = '--mode replicated-job --restart-condition none'
  await machine.must(
    `agent service create --name narrow ${once} ${mount} ${web} sh -c '/srv/narrow; echo $?'`,
  )
  t.equal(`${await machine.must('agent service logs --raw narrow')}\n`, i386Output)
}

/**
 * Allows executable memory, which Debian's policy denies to every program with a JIT compiler.
 * docs/installation.md documents the command.
 */
async function allowCompiledCode(t: Test, machine: Machine, program: string): Promise<void> {
  t.match((await machine.run(`${program} version`)).stderr, 'Check failed: 12 == ')
  await machine.must('setsebool -P allow_execmem on', waitMs)
}

async function checkArm64(t: Test, machine: Machine, said: string): Promise<void> {
  t.equal(await machine.must('getconf PAGESIZE'), '16384')
  t.match(said, 'Started the agent in the background (no supported init system was found)')
  t.match(said, 'make your init system run "/usr/bin/agent daemon"')
  await awaitKeeper(machine)
}

async function checkScript(t: Test, lab: Lab, machine: Machine, said: string): Promise<void> {
  t.match(said, 'Started the agent as a service of sysvinit; it starts automatically at boot.')
  const before = await awaitKeeper(machine)
  const pid = await machine.must('cat /run/skep.pid')
  await machine.must(`kill -KILL ${pid}`)
  await waitFor({ what: 'another agent', timeoutMs: waitMs, everyMs: 500 }, async () => {
    await machine.must('agent info')
    return (await machine.must('cat /run/skep.pid')) !== pid || undefined
  })
  await machine.must('service skep restart')
  await awaitPage(lab, machine)
  t.equal(
    await awaitKeeper(machine),
    before,
    'containers survive a crash and a restart of the agent',
  )
  t.match(await machine.must('agent stop'), 'To start the agent again, run: agent start')
  t.equal((await machine.run('pgrep -f "^sleep 1000000"')).code, 1)
  await machine.must('service skep start')
  await awaitKeeper(machine)
}
