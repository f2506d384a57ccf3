// Tests the output, errors and exit conditions of `agent ui`. The tests that run it as a process
// also cover its static files, ssh and the local browser.

import { spawn } from 'node:child_process'
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { localCommands } from '../../../../agent/local/local-commands.ts'
import { readAddress } from '../../../../agent/web-ui/server/ui.ts'
import { run as runProgram } from '../../../../scripts/process.ts'
import { agentCommand } from '../../../support/agent.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { hasSsh, prepareSsh } from '../../../support/ssh.ts'
import { askPage, linksIn, openPage, redeemLink, startUi } from '../../../support/ui.ts'
import { waitFor } from '../../../support/wait.ts'
import { serviceBody, startCluster } from '../../api/api.ts'
import { startApiServer } from '../../cli/support/api-server.ts'
import { run } from '../../cli/support/memory-io.ts'
import { runningUi } from './running-ui.ts'

const timeoutMs = 120_000
const hourMs = 3_600_000

t.test('in an ssh session, agent ui prints the command that forwards its port', async (t) => {
  const env = { SSH_CONNECTION: '192.168.1.50 50022 192.168.1.11 22', USER: 'root' }
  const { link, written } = await runningUi(t, { env })
  const { port } = new URL(link)
  t.equal(
    written.out,
    `The web UI is available at this link until you press Ctrl-C:

    ${link}

Each link works in one browser. Press Enter to get another link.
You are connected to ${hostname()} over ssh, so first run this command on the
machine that has the browser:

    ssh -L ${port}:127.0.0.1:${port} root@192.168.1.11

`,
  )
  const other = { SSH_CONNECTION: '::1 50022 fd00::11 2222', USER: 'root', SUDO_USER: 'ann' }
  t.match((await runningUi(t, { env: other })).written.out, / ssh -p 2222 -L \S+ ann@fd00::11\n/)
  t.notMatch((await runningUi(t)).written.out, 'ssh')
})

t.test('--listen-addr takes private addresses only', async (t) => {
  const read = (text: string, port = '7377') =>
    readAddress({ isSet: () => true, text: (name) => (name === 'port' ? port : text) })
  for (const host of ['10.8.0.4', '172.31.0.1', '192.168.1.11', '100.64.0.1', 'fd00::1', '::1']) {
    t.same(read(host), { host, port: 7377 })
  }
  for (const host of ['0.0.0.0', '::', '172.32.0.1', '203.0.113.1', '2001:db8::1', '::ffff:0:0']) {
    t.throws(() => read(host), /must be a private address of this machine/, host)
  }
  for (const host of ['', 'edge-1', '10.8.0.4:80'])
    t.throws(() => read(host), /must be an IP/, host)
  t.throws(() => read('10.8.0.4', '65536'), /"--port" flag: must be at most 65535/)
})

t.test(
  'a port in use and an agent without web UI support are reported with a remedy',
  async (t) => {
    const { link, api } = await runningUi(t)
    const { port } = new URL(link)
    const ui = (host: string) => run(['-H', host, 'ui', '--port', port], {}, localCommands)
    t.same(await ui(`unix://${api.socket}`), {
      exitCode: 1,
      out: '',
      err: `cannot listen on 127.0.0.1:${port}: port ${port} is already in use. If another agent ui is using it, press Enter in that terminal to get a link. Otherwise, choose another port: agent ui --port 7378\n`,
    })
    t.match(await ui(`unix://${api.directory}/none`), { exitCode: 1, err: /Is the agent running/ })
    const old = await startApiServer({})
    t.teardown(old.close)
    t.match(await ui(old.host), { exitCode: 1, err: /does not support the web UI: .* upgrade it/ })
  },
)

t.test('agent ui exits one hour after the last tab was visible', async (t) => {
  const ui = await runningUi(t)
  const page = await openPage(ui.link)
  ui.pass(hourMs - 1)
  const look = await page.look()
  ui.pass(5 * hourMs)
  look.hangUp()
  await waitFor({ what: 'end of the stream', timeoutMs }, ui.isWaiting)
  ui.pass(hourMs - 1)
  t.equal((await page.ask({ path: '/' })).status, 200)
  ui.pass(1)
  t.equal(await ui.exitCode, 0)
  t.match(ui.written.out, /the web UI has not been viewed for an hour/)
})

t.test('agent ui works as a separate process', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  await api.ask('POST', '/services/create', {
    ...serviceBody('web'),
    UpdateConfig: { Monitor: 1e6 },
  })
  const host = `unix://${api.socket}`

  await t.test(
    'the web UI and its imported modules are served, but no other source files',
    async (t) => {
      const ui = await startUi(host)
      t.teardown(() => ui.stop())
      const waiting = new Set(['/', '/page.css', '/page.js'])
      for (const path of waiting) {
        const { status, text } = await askPage(ui.link, { path })
        t.equal(status, 200, path)
        for (const [, to = ''] of text.matchAll(/(?:from|import) '([./][^']+)'/g)) {
          waiting.add(new URL(to, new URL(path, ui.link)).pathname)
        }
      }
      t.equal((await askPage(ui.link, { path: '/agent/main.ts' })).status, 401)
      const look = await (await openPage(await ui.pressEnter())).look()
      t.equal(await ui.stop('SIGINT'), 0)
      t.same(await look.next('last line', ({ type }) => type === 'end'), {
        type: 'end',
        message: `agent ui has stopped on ${hostname()}; start it again there to reconnect`,
      })
    },
  )

  // A read fails with EIO for a moment while a terminal closes, and always in an orphaned background job.
  for (const isEio of [false, true]) {
    const event = isEio ? 'a read from its terminal fails' : 'its terminal closes'
    await t.test(`agent ui exits when ${event}`, async (t) => {
      const errors = join(scratchDirectory(t), 'errors')
      const ui = `${agentCommand().join(' ')} -H ${host} ui --port 0 2>'${errors}'`
      const line = isEio ? `set -m; (${ui} </dev/tty &); exec sleep 600` : `exec ${ui}`
      const terminal = spawn('script', ['-qc', line, '/dev/null'], {
        env: { PATH: process.env['PATH'] },
      })
      t.teardown(() => terminal.kill('SIGKILL'))
      let output = ''
      terminal.stdout.on('data', (bytes) => {
        output += String(bytes).replaceAll('\r', '')
      })
      const link = await waitFor({ what: 'link', timeoutMs }, () => linksIn(output)[0])
      const look = await (await openPage(link)).look()
      if (isEio) terminal.stdin.write('\n')
      else terminal.kill('SIGKILL')
      const last = await look.next('last line', ({ type }) => type === 'end').catch(String)
      t.match(last, { type: 'end' }, `the page is notified${readFileSync(errors, 'utf8')}`)
    })
  }

  await t.test(
    'when run by ssh without a terminal, agent ui exits at the end of its input',
    async (t) => {
      const ui = await startUi(host, { env: { SSH_CONNECTION: '::1 50022 ::1 22' } })
      t.teardown(() => ui.stop())
      ui.endInput()
      t.equal(await ui.exitCode, 0)
    },
  )

  await t.test(
    'the link passed to the local browser works only for the current user',
    async (t) => {
      const opened = join(api.directory, 'opened')
      writeFileSync(join(api.directory, 'xdg-open'), `#!/bin/sh\necho "$1" >${opened}\n`, {
        mode: 0o755,
      })
      const ui = await startUi(host, { env: { DISPLAY: ':9', PATH: api.directory } })
      t.teardown(() => ui.stop())
      const link = await waitFor(
        { what: 'browser', timeoutMs },
        () => linksIn(readFileSync(opened, 'utf8'))[0],
      )
      if (process.getuid?.() === 0) {
        const { origin, hash } = new URL(link)
        const curl = [
          'curl',
          '-s',
          '--noproxy',
          '*',
          '-d',
          `{"secret":"${hash.slice(1)}"}`,
          `${origin}/key`,
        ]
        const other = await runProgram('setpriv', ['--reuid=65534', ...curl], { timeoutMs })
        t.match(other.stdout, /press Enter/)
      }
      t.equal((await redeemLink(link)).status, 200)
      t.equal((await redeemLink(ui.link)).status, 200, 'the printed link is a separate link')
    },
  )

  await t.test(
    'over ssh, all requests share one session, which closes when agent ui exits',
    { skip: !hasSsh },
    async (t) => {
      const ssh = prepareSsh(t)
      const directory = join(api.directory, 'tmp')
      mkdirSync(directory)
      const ui = await startUi(`${ssh.url}${api.socket}`, { env: { TMPDIR: directory } })
      t.teardown(() => ui.stop())
      const page = await openPage(ui.link)
      const look = await page.look('?logs=web')
      await waitFor(
        { what: 'three sources', timeoutMs },
        () => look.lines.filter(({ type }) => type === 'begun').length >= 3,
      )
      const scaled = await page.ask({
        path: '/run',
        body: { words: ['service', 'scale', 'web=2'] },
      })
      t.match(scaled.text, '{"type":"exit","code":0}')
      t.equal(ssh.servers().length, 1)
      t.equal(await ui.stop(), 0)
      t.same(readdirSync(directory), [])
      await waitFor(
        { what: 'end of the ssh session', timeoutMs },
        () => !existsSync(`/proc/${ssh.servers()[0]}/fd/0`),
      )
    },
  )
})
