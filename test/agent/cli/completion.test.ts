// Tests the completion candidates, and the completion scripts in real shells.

import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { startApiServer } from './support/api-server.ts'
import { run } from './support/memory-io.ts'

const server = await startApiServer({
  'GET /services': () => ({
    body: ['web', 'worker', 'db'].map((Name) => ({
      ID: `${Name}-id`,
      Spec: { Name, Labels: { 'com.docker.stack.namespace': 'shop' } },
    })),
  }),
  'GET /nodes': () => ({ body: [{ ID: 'n1-id', Description: { Hostname: 'n1' } }] }),
  'GET /tasks': () => ({
    body: [
      { ID: 't2', ServiceID: 'web-id', Slot: 2 },
      { ID: 't1', ServiceID: 'web-id', Slot: 1 },
    ],
  }),
  'GET /skep/volumes': () => ({ body: { Volumes: [{ Name: 'data' }, { Name: 'data' }] } }),
  'GET /networks': () => ({ body: [{ Id: 'a', Name: 'front' }] }),
})
t.teardown(server.close)

const cases: readonly (readonly [string, readonly string[]])[] = [
  ['serv', ['service']],
  ['service l', ['logs', 'ls']],
  ['service rm ', ['web', 'worker', 'db']],
  ['service rm web w', ['worker']],
  ['service scale w', ['web=', 'worker=']],
  ['service logs --fol', ['--follow']],
  ['service logs --tail 5 d', ['db']],
  ['service create --network f', ['front']],
  ['service create --network = f', ['front']],
  ['service create --network=f', ['--network=front']],
  ['stack deploy --compose-file=', [':files']],
  ['service create --name ', []],
  ['service update --update-order ', ['start-first', 'stop-first']],
  ['service create --label skep.up', ['skep.update=', 'skep.update.schedule=']],
  ['service update --label-add=skep.pu', ['--label-add=skep.pull=']],
  ['service update --label-rm skep.pu', ['skep.pull']],
  ['service create --container-label skep.backup.c', ['skep.backup.command=']],
  ['service update --container-label-rm skep.volume.s', ['skep.volume.shared']],
  ['service create --container-label skep.h', []],
  ['volume create --label skep.', []],
  ['container run --label skep.', []],
  ['secret create -l ', ['skep.offline=', 'skep.alert=', 'skep.encrypted=']],
  ['node update --label-add ', []],
  ['node update --role ', ['worker', 'manager']],
  ['node inspect ', ['self', 'n1']],
  ['swarm join-token m', ['manager']],
  ['stack deploy -c ', [':files']],
  ['stack rm ', ['shop']],
  ['secret create ', []],
  ['secret create a ', [':files']],
  ['node ls ', []],
  ['exec ', ['web.1', 'web.2']],
  ['volume rm ', ['data']],
  ['volume create ', []],
  ['volume ls --node ', ['n1']],
  ['image load --input ', [':files']],
  ['nothing of that ', []],
  ['completion ', ['bash', 'zsh', 'fish']],
]
for (const [line, want] of cases) {
  t.test(`agent ${line}<Tab>`, async (t) => {
    const words = ['-H', server.host, ...line.split(' ')]
    const { out, err, exitCode } = await run(['__complete', '--', ...words])
    const got = out.split('\n').filter((text) => text !== '')
    t.strictSame(
      got.map((text) => text.split('\t')[0]),
      want,
    )
    t.strictSame([err, exitCode], ['', 0])
  })
}

t.test('without an agent, completion prints no names and no error', async (t) => {
  const result = await run(['__complete', '--', '-H', 'unix:///nowhere', 'service', 'rm', ''])
  t.strictSame(result, { out: '', err: '', exitCode: 0 })
})

/**
 * The command that starts each shell, and the startup files that load the completion script as its
 * header recommends.
 */
const shells = {
  bash: {
    command: 'bash --rcfile .bashrc -i',
    files: { '.bashrc': "PS1='ready> '; source <(agent completion bash)" },
  },
  zsh: {
    command: 'zsh -d -i',
    files: {
      '.zshrc': "PS1='ready> '; autoload -U compinit; compinit -u; source <(agent completion zsh)",
    },
  },
  fish: {
    command: 'fish -i',
    files: {
      '.config/fish/config.fish': "function fish_prompt; echo -n 'ready> '; end",
      '.config/fish/completions/agent.fish': 'agent completion fish | source',
    },
  },
}
/**
 * Each row has the typed keys, the words that the shell asks to complete, and the resulting command
 * line.
 */
const typed: readonly (readonly [string, string, string])[] = [
  ['service r\t', 'service r', 'service r'],
  ['service rol\tweb', 'service rol', 'service rollback web'],
  ['service rm wo\t', 'service rm wo', 'service rm worker'],
  ['service scale d\t3', 'service scale d', 'service scale db=3'],
  [
    'service create --network=f\tx',
    'service create --network=f',
    'service create --network=front x',
  ],
  [
    'stack deploy -c /etc/hostn\tx',
    'stack deploy -c /etc/hostn',
    'stack deploy -c /etc/hostname x',
  ],
]

const quote = (text: string): string => `'${text.replaceAll("'", "'\\''")}'`

/**
 * Returns a shell script that replays the agent's output, because starting the real agent at each
 * Tab would be slow.
 */
async function quickAgent(shell: string): Promise<string> {
  const lines = typed.flatMap(([, asked]) => [asked, asked.replace('=', ' = ')])
  const calls = [`completion ${shell}`, ...new Set(lines.map((line) => `__complete -- ${line}`))]
  const cases = calls.map(async (call) => {
    const { out } = await run(call.split(' '), { env: { AGENT_HOST: server.host } })
    return `${quote(call)}) printf %s ${quote(out)} ;;`
  })
  const rest = '*) echo "started: $*." ;;'
  return ['#!/bin/sh', 'case "$*" in', ...(await Promise.all(cases)), rest, 'esac'].join('\n')
}

for (const [shell, { command, files }] of Object.entries(shells)) {
  const isThere = spawnSync(shell, ['--version']).status === 0
  t.test(`${shell} completes on a terminal`, { skip: !isThere && 'not here' }, async (t) => {
    const home = mkdtempSync(join(tmpdir(), 'skep-completion-'))
    for (const [name, text] of Object.entries({ ...files, agent: await quickAgent(shell) })) {
      mkdirSync(dirname(join(home, name)), { recursive: true })
      writeFileSync(join(home, name), `${text}\n`, { mode: 0o755 })
    }
    const child = spawn('script', ['-qec', `stty rows 40 cols 150; ${command}`, '/dev/null'], {
      cwd: home,
      env: {
        PATH: `${home}:${process.env['PATH']}`,
        HOME: home,
        ZDOTDIR: home,
        XDG_RUNTIME_DIR: home,
        TERM: 'xterm',
        LANG: 'C.UTF-8',
      },
    })
    const ended = once(child, 'close')
    t.teardown(async () => {
      child.kill()
      await ended
      rmSync(home, { recursive: true, force: true, maxRetries: 10 })
    })
    let screen = ''
    child.stdout.setEncoding('utf8').on('data', (text) => {
      screen += text
    })
    const awaitScreen = (text: string): Promise<unknown> =>
      waitFor({ what: text, timeoutMs: 30_000, describe: () => JSON.stringify(screen) }, () =>
        screen.includes(text),
      )
    for (const [keys, , words] of typed) {
      await awaitScreen('ready> ')
      screen = ''
      child.stdin.write(`agent ${keys}\r`)
      await awaitScreen(`started: ${words}.`)
      screen = screen.slice(screen.indexOf('started: '))
    }
    t.pass(`${typed.length} lines`)
  })
}
