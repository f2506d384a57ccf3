// Tests installing and removing the module with a fake semodule, because few test machines have
// SELinux. test/machines/selinux.ts tests what the module allows.

import { closeSync, mkdirSync, mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../../agent/base/clock.ts'
import {
  openSelinux,
  type PolicyHost,
  removeSelinuxModule,
} from '../../../../../agent/containers/runtime/security/selinux.ts'
import { readTextIfAny } from '../../../../../net/linux/kernel-files.ts'
import { waitFor } from '../../../../support/wait.ts'

const agents = 'system_u:system_r:initrc_t:s0-s0:c0.c1023'
const confined = 'system_u:system_r:skep_container_t:s0-s0:c0.c1023'
const wish = { isPrivileged: false, capabilityAdd: ['NET_ADMIN'] }
const works = 'if [ $1 = --install ]; then cp $2 kernel; else rm kernel; fi'

/**
 * Creates a host whose semodule runs the shell commands in `words`. The file `kernel` represents
 * the loaded policy.
 */
function openHost(t: Test, words: string, other: Partial<PolicyHost> = {}) {
  const directory = mkdtempSync(join(tmpdir(), 'skep-selinux-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const at = (name: string): string => join(directory, name)
  writeFileSync(at('semodule'), `#!/bin/sh\ncd ${directory}\necho >>tried\n${words}\n`, {
    mode: 0o755,
  })
  const addProcess = (name: string, context: string): string => {
    mkdirSync(at(`${name}/attr`), { recursive: true })
    writeFileSync(at(`${name}/attr/current`), `${context}\0`)
    writeFileSync(at(`${name}/cmdline`), 'sleep\0')
    return at(name)
  }
  addProcess('self', agents)
  const host: PolicyHost = {
    isOn: true,
    procDirectory: directory,
    findSemodule: () => at('semodule'),
    isValid: (context) => readTextIfAny(at('kernel')).includes(` ${context.split(':')[2]})`),
    ...other,
  }
  let nowMs = 0
  const timers = new Map<() => void, number>()
  const after = (ms: number, callback: () => void) => {
    timers.set(callback, nowMs + ms)
    return () => void timers.delete(callback)
  }
  const clock = { after, sleep: systemClock.sleep, steadyMs: () => nowMs }
  const said: string[] = []
  return {
    at,
    addProcess,
    said,
    open: () =>
      openSelinux({ directory, clock, log: (_level, event) => void said.push(event) }, host),
    remove: () => removeSelinuxModule({ directory, clock, say: (line) => said.push(line) }, host),
    tries: () => readTextIfAny(at('tried')).length,
    logged: (count: number) =>
      waitFor({ what: 'line in the log', timeoutMs: 30_000 }, () => said.length === count),
    pass: (ms: number) => {
      nowMs += ms
      for (const [callback, atMs] of timers)
        if (atMs <= nowMs && timers.delete(callback)) callback()
    },
  }
}

async function openInstalled(t: Test, words = works) {
  const host = openHost(t, words)
  const selinux = host.open()
  await Promise.all([selinux.pending(), host.logged(1)])
  return { ...host, selinux }
}

t.test('the module is installed once, and the next agent finds it', async (t) => {
  const { open, tries } = await openInstalled(t)
  const next = open()
  t.equal(next.pending(), undefined)
  t.equal(next.contextOf(wish), confined)
  t.equal(next.contextOf({ ...wish, isPrivileged: true }), undefined)
  for (const name of ['CAP_SYS_ADMIN', 'sys_module', 'ALL']) {
    t.equal(next.contextOf({ ...wish, capabilityAdd: [name] }), undefined, name)
  }
  t.equal(next.contextOf({ ...wish, isLabelDisabled: true }), undefined)
  t.equal(next.lack([]), undefined)
  t.equal(tries(), 1)
})

t.test('a different version of the module is replaced', async (t) => {
  const { selinux, at, logged } = await openInstalled(t)
  writeFileSync(at('kernel'), '(type skep_container_t)')
  t.equal(selinux.contextOf(wish), undefined)
  await logged(2)
  t.equal(selinux.contextOf(wish), confined)
})

t.test('a slow semodule delays containers for 20 s, and then they run unconfined', async (t) => {
  const host = openHost(t, `while [ -e tried -a ! -e go ]; do sleep 0.05; done; ${works}`)
  const selinux = host.open()
  host.pass(19_000)
  t.equal(await Promise.race([selinux.pending(), systemClock.sleep(0).then(() => 'held')]), 'held')
  host.pass(1_000)
  await selinux.pending()
  t.equal(selinux.contextOf(wish), undefined)
  t.match(selinux.lack([]), /as initrc_t like the agent: the module skep is being installed$/)
  writeFileSync(host.at('go'), '')
  await host.logged(1)
  t.equal(selinux.contextOf(wish), confined)
  t.equal(host.tries(), 1)
})

for (const { words, want, other } of [
  { words: 'echo bad rule >&2; exit 1', want: 'semodule exited with 1: bad rule' },
  { words: 'true', want: `the kernel rejects the context ${confined}` },
  { words: '', want: 'semodule is missing', other: { findSemodule: () => undefined } },
]) {
  t.test(`"${want}" is reported, and the installation is retried after an hour`, async (t) => {
    const { open, logged, pass } = openHost(t, words, other)
    const selinux = open()
    await logged(1)
    t.equal(selinux.contextOf(wish), undefined)
    t.match(selinux.lack([]), `cannot be installed: ${want}`)
    pass(60 * 60_000)
    selinux.contextOf(wish)
    await logged(2)
  })
}

t.test('the installation waits while another program holds the policy lock', async (t) => {
  const locked = 'touch free; echo Could not get direct transaction lock >&2; exit 1'
  const { open, pass, said } = openHost(t, `[ -e free ] || { ${locked}; }; ${works}`)
  open()
  await waitFor({ what: 'second try', timeoutMs: 30_000 }, () => {
    pass(1_000)
    return said.length > 0
  })
  t.same(said, ['selinux.installed'])
})

t.test(
  'a container started before the module is reported, and exec uses its context',
  async (t) => {
    const { selinux, addProcess } = await openInstalled(t)
    const containers = [agents, confined].map((context, pid) => {
      const fd = openSync(addProcess(`${pid}`, context), 'r')
      t.equal(selinux.contextOf(wish, fd) ?? agents, context)
      closeSync(fd)
      return { config: { ...wish, name: `web.${pid}` }, state: { status: 'running', pid } }
    })
    t.match(selinux.lack(containers), /started before the SELinux module .*: web\.0$/)
  },
)

t.test('the module is removed only when no container uses it', async (t) => {
  const { addProcess, at, remove, said } = await openInstalled(t)
  const running = addProcess('7', confined)
  await remove()
  t.match(said.at(-1), /was not removed: process 7 runs as skep_container_t\. Remove it later/)
  rmSync(running, { recursive: true })
  await remove()
  t.equal(readTextIfAny(at('kernel')), '')
})

t.test('a failed removal suggests the command to run', async (t) => {
  const { remove, said } = await openInstalled(t, '[ $1 = --install ] && cp $2 kernel')
  await remove()
  t.match(
    said.at(-1),
    'was not removed: semodule exited with 1. Remove it later with "semodule --remove skep".',
  )
})

t.test('without SELinux nothing is installed or reported', async (t) => {
  const { open, remove, said, tries } = openHost(t, works, { isOn: false })
  const selinux = open()
  await remove()
  t.same([selinux.contextOf(wish), selinux.lack([]), said, tries()], [undefined, undefined, [], 0])
})
