// Tests that waiting commands end and explain real failing tasks, on both runtimes, with a deploy
// key, and against released agents.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand } from '../../support/released.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const image = shellImage()
const deploy = { restart_policy: { delay: '10ms' }, update_config: { monitor: '1m' } }
const shell = (program: string, rest = {}) => ({
  image: `${image.name}:${image.tag}`,
  entrypoint: ['sh', '-c', program],
  stop_signal: 'SIGKILL',
  deploy,
  ...rest,
})

const variants = ['built-in', 'docker', '2ebe45ec', '521d9f5'] as const

for (const variant of selectVariants(variants, ['built-in'])) {
  t.test(`a wait explains its result (${variant})`, async (t) => {
    const lab = await openLab({ hosts: 1 })
    t.teardown(() => lab.close())
    const host = lab.host(0)
    const isReleased = variant !== 'built-in' && variant !== 'docker'
    const agent = await startAgent(host, {
      startTimeoutMs: 120_000,
      ...(variant === 'docker' ? { engine: await startEngine(host) } : {}),
      ...(isReleased
        ? { command: await releasedCommand(`${lab.directory}/released`, variant) }
        : {}),
    })
    await importImage(agent, image)
    const admin = new Agent(host, {})
    await admin.mustCli('swarm', 'init')
    const access = isReleased
      ? `AGENT_HOST=${agent.url}`
      : `AGENT_KEY=${await admin.mustCli('key', 'create', '-q', 'ci', '--role=deploy', '--stack=s')}`
    const cli = (...args: string[]) =>
      host.run(['env', access, ...agentCommand(), ...args], 120_000)
    const up = (services: object, ...flags: string[]) => {
      const file = join(host.directory, 'stack.yaml')
      writeFileSync(file, JSON.stringify({ services }))
      return cli('stack', 'deploy', '--resolve-image=never', '-c', file, ...flags, 's')
    }

    const broken = {
      crash: shell('echo no database >&2; exit 3'),
      ends: shell('echo usage', { tty: true }),
      once: shell('exit 4', { deploy: { ...deploy, restart_policy: { condition: 'none' } } }),
      typo: shell('true', { image: 'localhost/ngnix:1' }),
    }
    const failed = await up(broken, '--detach=false', '--quiet')
    t.equal(failed.code, 1, failed.stderr)
    t.match(failed.stderr, /^s_crash\.1 .*exit \(3\)\n {2}\| no database$/m)
    t.match(failed.stderr, /^s_ends\.1 .*code 0.*\n {2}\| usage$/m)
    t.match(failed.stderr, /^s_once: .*exit \(4\)/m)
    t.match(failed.stderr, /^s_typo: service did not converge: s_typo\.1 has failed: .*localhost/m)

    const sound = { a: shell('sleep 999'), b: shell('sleep 999') }
    t.match(await up(sound, '--prune', '--timeout=500ms'), {
      code: 1,
      stderr: /^s_a: .*--timeout/m,
    })
    await waitFor(
      { what: 'two running tasks', timeoutMs: 60_000 },
      async () => (await admin.mustCli('service', 'ls', '--format={{.Replicas}}')) === '1/1\n1/1',
    )
    const again = await up(sound, '--timeout=50s')
    t.match(again, { code: 0, stdout: /s_a converged\n.*s_b converged/ }, again.stdout)
    t.match(await cli('stack', 'rm', '--timeout=1m', 's'), { code: 0, stderr: /^$/ })
  })
}
