// Compares what programs see on the two runtimes, with the cgroup version of this machine.
// test/machines/container-view.test.ts makes the same comparison with cgroup v2 and systemd.

import { writeFileSync } from 'node:fs'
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
