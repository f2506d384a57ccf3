// Tests the trial of a new executable on a single manager with autolock. Nothing supervises the
// daemon, as on a machine without an init system.

import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import type { UpgradeProgress } from '../../../core/status/upgrade-progress.ts'
import { startInstalled, writeVariant } from '../../support/executables.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const agent = await startInstalled(host, { isSupervised: false })
const key = /SWMKEY\S+/.exec(await agent.mustCli('swarm', 'init', '--autolock'))?.[0] ?? ''
const [good, exiting] = [join(lab.directory, 'good'), join(lab.directory, 'exiting')]
const goodVersion = writeVariant(good)
writeVariant(exiting, { fault: 'exit' })
const originalInode = statSync(agent.installedPath).ino

const files = (): readonly string[] => readdirSync(dirname(agent.installedPath)).sort()
const until = <T>(what: string, ask: () => Promise<T | false> | T | false): Promise<T> =>
  waitFor({ what, timeoutMs: 120_000, describe: () => agent.log() }, ask)
const progress = async (): Promise<UpgradeProgress> =>
  JSON.parse((await agent.cli('upgrade', '--format', 'json')).stdout)
const runningVersion = async (): Promise<string> =>
  agent.mustCli('version', '--format', '{{.Server.Version}}')

t.test('after exit code 0, the guardian starts the installed file, which is locked', async (t) => {
  const pid = agent.daemonPid()
  await agent.mustCli('upgrade', '--detach', '--monitor', '0s', exiting)
  await until('new daemon', () => agent.daemonPid() !== pid)
  t.equal(statSync(agent.installedPath).ino, originalInode)
  t.same(files(), ['agent'])
  t.match(await agent.cliWith(key, 'unlock'), { code: 0 })
  const { stdout } = await until('paused upgrade', async () => {
    const status = await agent.cli('status')
    return status.stdout.includes('is paused') && status
  })
  t.match(stdout, /exited or was killed.*locked the manager/s)
  await agent.mustCli('upgrade', '--rollback')
})

t.test('a manager keeps its process and stays unlocked during an upgrade', async (t) => {
  const pid = agent.daemonPid()
  t.match(await agent.cli('upgrade', '--monitor', '0s', good), { code: 0 })
  t.equal(agent.daemonPid(), pid)
  t.equal(await runningVersion(), goodVersion)
  t.match(await agent.cli('node', 'ls'), { code: 0 })
  t.same(files(), ['agent', 'agent.old'])
  t.equal(statSync(`${agent.installedPath}.old`).ino, originalInode)
  const proc = host.pathOf(`/proc/${pid}`)
  t.notMatch(readFileSync(`${proc}/environ`, 'latin1'), key.slice(-20))
  t.equal(readFileSync(`${proc}/cmdline`, 'utf8').split('\0')[0], agent.installedPath)
  t.equal((await host.run(['pgrep', '-f', 'on-trial'])).stdout, '', 'the guardian has exited')
})

t.test('a stop during a trial is final, and the file is not blamed', async (t) => {
  const installed = statSync(agent.installedPath).ino
  await agent.mustCli('upgrade', '--detach', '--rollback', '--monitor', '60s')
  await until('trial', async () => (await runningVersion()) !== goodVersion)
  await agent.mustCli('stop', '--state-dir', agent.stateDirectory)
  await until('end of the guardian', async () => {
    return (await host.run(['pgrep', '-f', agent.installedPath])).stdout === ''
  })
  t.equal(statSync(agent.installedPath).ino, installed)
  t.same(files(), ['agent', 'agent.old'])
  await agent.start()
  await agent.cliWith(key, 'unlock')
  const { Nodes } = await until('result of the trial', async () => {
    const found = await progress()
    return found.State !== 'running' && found
  })
  t.match(Nodes, [{ State: /^postponed$/ }])
})

t.test('uninstalling removes the previous executable', async (t) => {
  await agent.mustCli('uninstall', '--force', '--state-dir', agent.stateDirectory)
  t.same(files(), ['agent'])
  t.notOk(existsSync(agent.stateDirectory))
})
