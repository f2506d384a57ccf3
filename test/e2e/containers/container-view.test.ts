// Compares what programs see on the two runtimes, with the cgroup version of this machine.
// test/machines/container-view.test.ts makes the same comparison with cgroup v2 and systemd.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { engineRoot } from '../../../scripts/lab/engines.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import {
  collectViews,
  compareViews,
  probeArchive,
  type Views,
} from '../../support/container-view.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import type { TarMember } from '../../support/images/tar.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2, root: await engineRoot('trixie') })
t.teardown(() => lab.close())
const embedded = await startAgent(lab.host(0))
const docker = await startAgent(lab.host(1), { engine: await startEngine(lab.host(1)) })
for (const agent of [embedded, docker]) await agent.mustCli('swarm', 'init')

function viewsOf({ host, url }: Agent): Promise<Views> {
  const archive = join(host.directory, 'probe.tar')
  writeFileSync(archive, probeArchive())
  const shell = async (line: string): Promise<string> => {
    const { code, stdout, stderr } = await host.run(['sh', '-c', line])
    if (code !== 0) throw new Error(`"${line}" on ${host.name} exited with ${code}: ${stderr}`)
    return stdout
  }
  return collectViews({ shell, url, archive, directory: join(host.directory, 'views') }, 120_000)
}

t.test('programs see the same limits and the same host on both runtimes', async (t) => {
  const [one, other] = await Promise.all([viewsOf(docker), viewsOf(embedded)])
  compareViews(t, { docker: one, embedded: other })
})

t.test('a ulimit that a node rejects is reported with its name and a remedy', async (t) => {
  for (const agent of [embedded, docker]) {
    await importImage(agent, shellImage())
    // No kernel allows an unlimited number of open files.
    await agent.mustCli(
      ...['service', 'create', '--detach', '--no-resolve-image', '--name', 'greedy'],
      ...['--restart-condition', 'none', '--ulimit', 'nofile=-1', 'skep/shell:1'],
    )
    const error = await waitFor({ what: 'error of the task', timeoutMs: 60_000 }, async () => {
      const text = await agent.mustCli(
        'service',
        'ps',
        '--no-trunc',
        '--format',
        '{{.Error}}',
        'greedy',
      )
      return text === '' ? undefined : text
    })
    t.match(
      error,
      /cannot set ulimit nofile=-1:-1: .*; .* or raise .*(LimitNOFILE|fs\.nr_open)/,
      error,
    )
  }
})

/** Returns copies of grep with the file capability NET_RAW, and with the set-user-ID bit. */
function privilegedPrograms(): readonly TarMember[] {
  const content = readFileSync('/bin/busybox')
  // struct vfs_cap_data of revision 2, with the effective flag and bit 13 in the permitted set.
  const capability = Buffer.from('0100000200200000'.padEnd(40, '0'), 'hex')
  const record = [Buffer.from('57 SCHILY.xattr.security.capability='), capability, Buffer.of(10)]
  return [
    { path: 'pax', type: 'x', content: Buffer.concat(record) },
    { path: 'www/grep', mode: 0o755, content },
    { path: 'etc/grep', mode: 0o4755, content },
  ]
}

t.test(
  'with no-new-privileges, a user gets the file capabilities of a program, and no more',
  async (t) => {
    const words = ['-E', '^Cap(Inh|Prm|Eff|Amb)', '/proc/self/status']
    const setsOf = (text: string): string =>
      text
        .match(/\b\w{16}\b/g)
        ?.map((hex) => Number.parseInt(hex, 16))
        .join(' ') ?? text
    const [none, netRaw] = ['0 0 0 0', '0 8192 8192 0']
    for (const agent of [embedded, docker]) {
      await importImage(agent, { ...shellImage('capable'), files: privilegedPrograms() })
      const cli = (...args: readonly string[]): Promise<string> =>
        agent.mustCli('container', ...args)
      const confined = ['--rm', '--user', 'nobody', '--security-opt', 'no-new-privileges']
      const run = async (
        flags: readonly string[],
        ...command: readonly string[]
      ): Promise<string> => setsOf(await cli('run', ...confined, ...flags, 'capable:1', ...command))
      await agent.json({
        method: 'POST',
        path: '/containers/create?name=checked',
        body: {
          Image: 'capable:1',
          User: 'nobody',
          Healthcheck: { Test: ['CMD', '/www/grep', ...words], Interval: 200_000_000 },
          HostConfig: { SecurityOpt: ['no-new-privileges'] },
        },
      })
      await cli('start', 'checked')
      const format = '{{range .State.Health.Log}}{{.Output}}{{end}}'
      const health = await waitFor({ what: 'health check', timeoutMs: 60_000 }, async () => {
        const output = await cli('inspect', '--format', format, 'checked')
        return output !== '' && output.split('\n').slice(0, 4).join('\n')
      })
      const found = {
        capable: await run([], '/www/grep', ...words),
        exec: setsOf(await cli('exec', 'checked', '/www/grep', ...words)),
        health: setsOf(health),
        plain: await run([], 'grep', ...words),
        plainExec: setsOf(await cli('exec', 'checked', 'grep', ...words)),
        setUser: await run([], '/etc/grep', ...words),
        child: await run([], 'env', '/www/grep', ...words),
        init: await run(['--init'], '/www/grep', '-h', ...words, '/proc/1/status'),
      }
      await cli('rm', '--force', 'checked')
      const wanted = { capable: netRaw, exec: netRaw, health: netRaw, plain: none, plainExec: none }
      const more = { setUser: none, child: none, init: `${none} ${none}` }
      t.strictSame(found, { ...wanted, ...more }, agent.host.name)
    }
  },
)
