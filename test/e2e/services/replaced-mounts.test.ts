// Replaces the mounted files of a project on its node, and deploys the project again.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const app = {
  image: 'plain:1',
  pull_policy: 'never',
  command: [
    'sh',
    '-c',
    'sed -i s/a/b/ /data/own; echo >>/log; echo $$(cat /motd /conf/a) >>/data/out; exec sleep 1000',
  ],
  volumes: ['./data:/data', './data/own:/own', './log:/log', './motd:/motd:ro', './conf:/conf'],
  stop_grace_period: '0s',
}

for (const runtime of selectVariants(['built-in', 'Docker'], ['built-in'])) {
  await t.test(`only a replaced mount gets a new task on the ${runtime} runtime`, async (t) => {
    const lab = await openLab({ hosts: 1 })
    t.teardown(() => lab.close())
    const host = lab.host(0)
    const agent = await startAgent(
      host,
      runtime === 'Docker' ? { engine: await startEngine(host) } : {},
    )
    await importImage(agent, shellImage('plain'))
    await agent.mustCli('swarm', 'init')
    const project = join(host.directory, 'my shop')
    mkdirSync(project)
    writeFileSync(join(project, 'compose.yml'), JSON.stringify({ services: { app } }))
    const deployAfter = async (script: string): Promise<string> => {
      await host.run(['sh', '-ec', `cd "$0"; ${script}`, project])
      const { stdout, stderr } = await agent.cli(
        'stack',
        'deploy',
        '-c',
        join(project, 'compose.yml'),
        'shop',
      )
      return `${stderr}${stdout}`
    }
    const awaitStarts = (wanted: string) =>
      waitFor(
        { what: wanted, timeoutMs: 60_000 },
        async () =>
          readFileSync(join(project, 'data/out'), 'utf8') === wanted &&
          /Running +Running/.test(await agent.mustCli('service', 'ps', 'shop_app')),
      )
    await deployAfter('mkdir data conf; for f in data/own log motd conf/a; do echo a >$f; done')
    await awaitStarts('a a\n')
    t.match(await deployAfter('true'), 'Unchanged services', "the program's writes change nothing")
    t.match(await deployAfter('sed -i s/a/b/ motd'), 'to mount the new ./motd.')
    await awaitStarts('a a\nb a\n')
    const repeated = await deployAfter('true')
    t.match(repeated, 'Unchanged services')
    t.notMatch(repeated, 'motd')
    t.match(
      await deployAfter('echo b >motd'),
      /edit of \.\/motd does not restart .*"agent stack restart -p shop shop_app".*Unchanged services/s,
    )
    const clone = 'mv "$0" ../old; cp -a ../old "$0"; cd "$0"; echo c >conf/a; rm -r data/*'
    const tasks = await agent.mustCli('service', 'ps', '-q', 'shop_app')
    t.match(
      await deployAfter(clone),
      /would find no data in \.\/data.*"agent stack restart -p shop shop_app"/,
    )
    t.equal(await agent.mustCli('service', 'ps', '-q', 'shop_app'), tasks)
    await deployAfter('rmdir data; mv ../old/data .')
    await awaitStarts('a a\nb a\nb c\n')
  })
}
