// Takes a project through the daily commands with real containers. The project runs on a worker, so
// that logs and terminals pass through the manager.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { shellWord } from '../../../core/base/shell-word.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const image = shellImage()
const common = {
  image: `${image.name}:${image.tag}`,
  pull_policy: 'never',
  volumes: ['data:/data'],
  deploy: {
    update_config: { monitor: '100ms' },
    placement: { constraints: ['node.role==worker'] },
  },
}
/** Notes its start and its end in the shared volume. The web server takes longer to stop. */
const server = (name: string, delay: number) => [
  ...['sh', '-c'],
  `trap 'sleep ${delay}; echo stop ${name} >> /data/log; exit' TERM; echo start ${name} | tee -a /data/log; httpd -h /data; sleep 100000 & wait`,
]
const project = {
  services: {
    db: { ...common, command: server('db', 0) },
    web: {
      ...common,
      command: server('web', 0.5),
      depends_on: { db: { condition: 'service_started', restart: true } },
      secrets: ['key'],
      environment: ['WORD=file'],
    },
    tool: { ...common, profiles: ['tools'], depends_on: ['db'], secrets: ['key'] },
  },
  volumes: { data: {} },
  secrets: { key: { file: './key' } },
}

for (const runtime of selectVariants(['built-in', 'docker'], ['built-in'])) {
  t.test(`the daily commands work (${runtime})`, async (t) => {
    const lab = await openLab({ hosts: 2 })
    t.teardown(() => lab.close())
    const host = lab.host(0)
    const engine = runtime === 'docker' ? await startEngine(lab.host(1)) : undefined
    const [manager, worker] = await Promise.all([
      startAgent(host, {}),
      startAgent(lab.host(1), engine ? { engine } : {}),
    ])
    await importImage(worker, image)
    await manager.mustCli('init', '--acme', 'off')
    await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
    const directory = join(host.directory, 'shop')
    mkdirSync(directory)
    writeFileSync(join(directory, 'compose.yaml'), JSON.stringify(project))
    writeFileSync(join(directory, 'key'), 'secret\n')

    const words = (...args: string[]) => [
      'env',
      '-C',
      directory,
      ...agentCommand(),
      '--host',
      manager.url,
      ...args,
    ]
    const cli = (...args: string[]) => host.run(words(...args), 120_000)
    const must = async (...args: string[]) => {
      const { code, stdout, stderr } = await cli(...args)
      if (code !== 0) throw new Error(`${args.join(' ')} exited with ${code}: ${stderr}`)
      return stdout
    }
    const until = (what: string, check: () => unknown) =>
      waitFor({ what, timeoutMs: 60_000 }, check)
    const names = async () =>
      (await manager.json({ path: '/services' })).map(({ Spec }) => Spec.Name).sort()
    const awaitLog = (text: string) =>
      until(text, async () => (await cli('exec', 'db', 'cat', '/data/log')).stdout.includes(text))

    await t.test('stack run starts the dependencies of a service in a profile', async (t) => {
      const script =
        'cat /run/secrets/key; until wget -qO- db/log; do sleep 0.1; done 2>/dev/null; exit 3'
      const { code, stdout, stderr } = await cli(
        'stack',
        'run',
        '--rm',
        '-T',
        'tool',
        'sh',
        '-c',
        script,
      )
      t.strictSame([code, stdout], [3, 'secret\nstart db\n'], stderr)
      t.strictSame(await names(), ['shop_db'])
      t.match(await must('stack', 'up', '--detach=false', '-q'), 'Unchanged services: shop_db')
    })

    await t.test(
      'stack exec passes piped input, and exec leaves it to the next reader',
      async (t) => {
        const piped = (...args: string[]) => {
          const line = words(...args, 'db', 'cat')
            .map(shellWord)
            .join(' ')
          return host.run(['sh', '-c', `echo row | { ${line}; echo rest; cat; }`], 120_000)
        }
        t.hasStrict(await piped('stack', 'exec'), { stdout: 'row\nrest\n', stderr: '' })
        t.match(await piped('exec'), {
          stdout: /^rest\nrow\n$/,
          stderr: 'did not receive the input',
        })
      },
    )

    await t.test('a node label reaches health checks, exec and service run', async (t) => {
      const node = (await must('node', 'ls', '-q', '--filter', 'role=worker')).trim()
      const label = (value: string) => cli('node', 'update', '--label-add', `site=${value}`, node)
      const print = ['till', 'sh', '-c', 'echo $SHOP']
      const created = await cli(
        ...['service', 'create', '-d', '--name', 'till', '--mode', 'global', '--no-resolve-image'],
        ...['--constraint', 'node.role==worker', '--stop-signal', 'KILL', '--env', 'SHOP='],
        ...['--label', 'skep.pull=never', '--container-label', 'skep.node-env=SHOP=site'],
        ...[
          '--health-cmd',
          'test -n "$SHOP"',
          '--health-interval',
          '200ms',
          '--restart-delay',
          '0s',
        ],
        ...[common.image, 'sleep', '100000'],
      )
      const name = await must('node', 'inspect', '-f', '{{.Description.Hostname}}', node)
      t.match(created.stderr, `--label-add site=VALUE ${name.trim()}"`)
      await label('{{ulm')
      await until('a healthy task', async () =>
        /Running +Running/.test(await must('service', 'ps', 'till')),
      )
      t.equal(await must('exec', ...print), '{{ulm\n')
      t.equal(await must('service', 'run', '--rm', '-T', ...print), '{{ulm\n')
      const [, remedy = ''] = /: agent (.*)/.exec((await label('rom')).stderr) ?? []
      await must(...remedy.split(' '))
      await until('the new value', async () => (await cli('exec', ...print)).stdout === 'rom\n')
      await must('service', 'rm', 'till')
    })

    await t.test('service run has the settings and the data of a running service', async (t) => {
      const before = await must('stack', 'ps', '-q')
      const script = 'echo $WORD $MORE; cat /run/secrets/key; head -1 /data/log; echo oops >&2'
      const { code, stdout, stderr } = await cli(
        'service',
        'run',
        '-e',
        'MORE=flag',
        'web',
        'sh',
        '-c',
        script,
      )
      t.strictSame([code, stdout, stderr], [0, 'file flag\nsecret\nstart db\n', 'oops\n'])
      t.match(await cli('service', 'run', 'web', '/absent'), { code: 125, stderr: '/absent' })
      await until('the end of the jobs', async () => (await must('stack', 'ps', '-q')) === before)
      t.match(await must('stack', 'logs'), /^db\.1 +\| start db\nweb\.1 \| start web\n$/)
    })

    await t.test('a deploy key gets the output of a command', async (t) => {
      const key = (await must('key', 'create', '-q', '--role=deploy', '--stack=shop', 'ci')).trim()
      const client = ['env', '-C', directory, `AGENT_KEY=${key}`, ...agentCommand()]
      const ran = await host.run([...client, 'service', 'run', 'web', 'echo', 'done'], 120_000)
      t.strictSame([ran.code, ran.stdout], [0, 'done\n'], ran.stderr)
    })

    await t.test('a terminal reaches the command, even if that ends immediately', async (t) => {
      /** Types the input when the command first prints "ready". */
      const inTerminal = async (input: string, ...args: string[]) => {
        const line = [...host.enter, ...words(...args)].map(shellWord).join(' ')
        const child = spawn('script', ['-qec', line, '/dev/null'], { timeout: 120_000 })
        let stdout = ''
        child.stdout.on('data', (bytes) => {
          if (!stdout.includes('ready') && `${stdout}${bytes}`.includes('ready'))
            child.stdin.write(`${input}\r`)
          stdout += bytes
        })
        const [code] = await once(child, 'close')
        return { code, stdout }
      }
      const typed = await inTerminal(
        '7',
        'stack',
        'run',
        'web',
        'sh',
        '-c',
        'echo ready; read n; exit $n',
      )
      t.match(typed, { code: 7, stdout: 'ready' })
      t.match(await inTerminal('', 'service', 'run', '-it', 'web', 'echo', 'quick'), {
        code: 0,
        stdout: 'quick',
      })
    })

    await t.test('Ctrl-C ends a job, whereas the job of a lost client finishes', async (t) => {
      const signalled = (signal: string, script: string) => {
        const line = words('service', 'run', 'web', 'sh', '-c', script).map(shellWord).join(' ')
        const fifo = shellWord(join(directory, signal))
        return host.run(
          [
            'bash',
            '-c',
            `mkfifo ${fifo}; ${line} > ${fifo} & exec < ${fifo}; read line; kill -${signal} $!; wait $!`,
          ],
          120_000,
        )
      }
      const stopping = "trap 'echo interrupted >> /data/log; exit' TERM; echo up; sleep 1000 & wait"
      t.equal((await signalled('INT', stopping)).code, 130)
      t.match(await must('exec', '-T', 'db', 'cat', '/data/log'), 'interrupted')
      t.strictSame(await names(), ['shop_db', 'shop_web'])
      await signalled('KILL', 'echo up; until [ -e /data/go ]; do sleep 0.1; done; exit 1')
      await must('stack', 'up', '--prune')
      await must('exec', 'db', 'touch', '/data/go')
      await until('the failure of the job', async () =>
        /-run-.*Failed/.test(await must('stack', 'ps')),
      )
      await until('a quiet status', async () => (await cli('status')).code === 0)
      await must('service', 'run', 'web', 'sh', '-c', ': > /data/log')
      t.strictSame(await names(), ['shop_db', 'shop_web'])
    })

    await t.test('services stop in reverse order, and start with their replicas', async (t) => {
      t.equal(await must('stack', 'stop'), 'Stopping service shop_web\nStopping service shop_db\n')
      t.equal((await cli('status')).code, 0)
      t.equal(await must('service', 'run', 'db', 'cat', '/data/log'), 'stop web\nstop db\n')
      t.match(await cli('stack', 'restart', 'web'), { code: 1, stderr: 'shop_db is stopped' })
      await must('stack', 'start', '-q', 'web')
      await must('stack', 'restart', '-q', 'db')
      await awaitLog('stop db\nstart db\nstop web\nstart web\n')
      t.equal(await must('stack', 'services', '--format={{.Replicas}}'), '1/1\n1/1\n')
      t.equal(await must('stack', 'history', '--format={{.Revision}}'), '1\n2\n')
    })

    await t.test('a restart fails if no node can run the service', async (t) => {
      t.match(await must('node', 'update', '--availability=drain', '--wait', 'n2'), 'n2')
      t.match(await cli('stack', 'restart', '-q', 'db'), { code: 1, stderr: /does not run.*drain/ })
      await must('node', 'update', '--availability=active', 'n2')
    })

    await t.test('stack down -v deletes the data only after a confirmation', async (t) => {
      t.match(await cli('stack', 'down', '-v'), { code: 1, stderr: 'shop_data on n2' })
      t.match(await must('stack', 'down'), /shop_web\n.*shop_db\n/)
      t.match(await must('stack', 'down', '-v', '--force'), 'Removing volume shop_data')
      t.equal(await must('volume', 'ls', '-q'), '')
    })
  })
}
