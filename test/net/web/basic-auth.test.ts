// Basic authentication, with its real thread. The hashes were made by htpasswd 2.4 (-B, -m, -s, -d, -2), by
// `openssl passwd` (-apr1, -1) and by `caddy hash-password` 2.6.

import { execFileSync } from 'node:child_process'
import t, { type Test } from 'tap'
import { PasswordChecker, passwordLimits, type Verdict } from '../../../net/web/basic-auth.ts'

const sesame = 'open sesame'
const cheap = '$2y$05$Tba2L/caxkAHLbzQy/9ET.TGsO63Il/aC4F13Kgb8L4eWIzwB5BFu'
const costly = '$2a$14$RhgXidVHFDwNaLw.IA1w3ONSo8guK7KDkQRpT.z1tRPMs3c6mQ3R.'
const hashes: Readonly<Record<string, readonly string[]>> = {
  [sesame]: [
    ...[cheap, cheap.replace('$2y', '$2b'), btoa(cheap), '{SHA}W8r/fyL/UzygmbNAjq2HbA67qac='],
    ...['$apr1$AJmWr8rO$MVIvICPVW28pcG/MoxnKq0', '$apr1$ab$Ta2LNG0/m5213NAkfGhe/.'],
    '$1$bN09XpRZ$XUneiByt38lEvxZRtGotd.',
  ],
  'pä:ß€': [
    '$2y$05$NmaChjvMXDBMAyAOcFyfJ.NfTBGdefPdLHHoKHL65Zhdwhrr6uz3q',
    ...['$apr1$7td5dvAD$PqV0E5E73mjX8aiSUqp2G1', '{SHA}fjpinSwqgCxghYDOGw85zfX9Pp0='],
  ],
  '': [
    '$2y$05$Z8/Tb4XUL6Npo..t16F8mu0f28hm5Iauo9H0.f7cHClTM7GGya57y',
    ...['$apr1$6twhAD7/$oHsNQR1bLhBdCaMt5nBue.', '{SHA}2jmj7l5rSw0yVb/vlWAYkK/YBwk='],
  ],
  ['x'.repeat(80)]: [
    '$2y$05$FegGLTga5hpxY269yEj05.mw0X/0Tw/gr9oxZO/qGmpM0ueLs7WFW',
    ...['$apr1$oo2berKs$1zl6/hpD5gav.JlRnwx6y.', '{SHA}mhYxdXId8MC8tCysqx+LZq6VXc8='],
  ],
}

const basic = (credentials: string) => `Basic ${Buffer.from(credentials).toString('base64')}`

interface Asked {
  /** The verdict, if it came before `check` returned. */
  readonly atOnce: Verdict | undefined
  readonly verdict: Promise<Verdict>
}

function open(t: Test, users: readonly string[] = [`ali:${cheap}`]) {
  const checker = new PasswordChecker((error) => t.error(error))
  t.teardown(() => checker.close())
  const ask = (field: string | undefined, client = '192.0.2.1', lines = users): Asked => {
    const { promise, resolve } = Promise.withResolvers<Verdict>()
    let atOnce: Verdict | undefined
    checker.check({ realm: 'r', users: lines, isRemoved: false }, field, client, (verdict) => {
      atOnce = verdict
      resolve(verdict)
    })
    return { atOnce, verdict: promise }
  }
  return { checker, ask }
}

t.test('each kind of hash takes its password and no other', async (t) => {
  for (const [password, list] of Object.entries(hashes)) {
    const { ask } = open(
      t,
      list.map((hash, at) => `u${at}:${hash}`),
    )
    for (const [at, hash] of list.entries()) {
      t.equal(await ask(basic(`u${at}:${password}`)).verdict, 'right', hash)
      t.equal(await ask(basic(`u${at}:!${password}`)).verdict, 'wrong', hash)
    }
  }
})

t.test('MD5 crypt agrees with openssl around the length of a digest', async (t) => {
  const passwords = [1, 15, 16, 17, 32, 33].map((length) => 'abcdefg'.repeat(5).slice(0, length))
  const made = execFileSync('openssl', ['passwd', '-apr1', ...passwords], { encoding: 'utf8' })
  const { ask } = open(
    t,
    made.split('\n').map((hash, at) => `u${at}:${hash}`),
  )
  for (const [at, password] of passwords.entries()) {
    t.equal(await ask(basic(`u${at}:${password}`)).verdict, 'right')
  }
})

t.test('a hash of another kind lets nobody in, nor does an empty list', async (t) => {
  const others = ['secret', '', 'D5c0YQEfGPH2o', cheap.replace('$05$', '$31$'), cheap.slice(0, -1)]
  others.push('$5$XicleQBRCh4nZq.q$vrgWGnIoZ4xmftJW.xB3gXsphW.oOCTabc.f1BFZ7t6')
  for (const hash of others) {
    t.equal(open(t, [`ali:${hash}`]).ask(basic('ali:secret')).atOnce, 'wrong', hash)
  }
  t.equal(open(t, []).ask(basic(':')).atOnce, 'wrong')
})

t.test('a field that is not as RFC 7617 has it is wrong at once', async (t) => {
  const { ask } = open(t)
  const good = basic(`ali:${sesame}`)
  const bad = [undefined, '', 'Basic', basic('ali'), `${good} x`, good.replace('Basic', 'Bearer')]
  bad.push(basic(`ali:${'x'.repeat(800)}`), `Basic ${btoa('ali:\xff')}`)
  for (const field of bad) t.equal(ask(field).atOnce, 'wrong', field?.slice(0, 40))
  t.equal(await ask(good.replace('Basic', 'bASIC ')).verdict, 'right')
})

t.test("a stranger waits for a hash as users do, and a user's password is not his", async (t) => {
  const { ask } = open(t)
  for (const name of ['eve', 'al', 'Ali', '']) {
    const asked = ask(basic(`${name}:${sesame}`))
    t.same([asked.atOnce, await asked.verdict], [undefined, 'wrong'], name)
  }
})

t.test('a verdict is remembered for that client and that hash only', async (t) => {
  const { ask } = open(t)
  const [good, bad] = [basic(`ali:${sesame}`), basic('ali:no')]
  await Promise.all([ask(good, '2001:db8::1').verdict, ask(bad, '2001:db8::1').verdict])
  t.equal(ask(good, '2001:db8::2').atOnce, 'right')
  t.equal(ask(bad, '2001:db8::2').atOnce, 'wrong')
  t.equal(ask(good, '2001:db8:0:1::1').atOnce, undefined)
  const changed = [`ali:${cheap}`, `ali:${hashes['']?.[0]}`]
  t.equal(await ask(good, '2001:db8::1', changed).verdict, 'wrong')
})

t.test('the parts of a page wait for one hash, which another thread makes', async (t) => {
  const { ask } = open(t, [`ali:${costly}`])
  const { requestsPerCheckMax } = passwordLimits
  const all = Array.from({ length: requestsPerCheckMax }, () => ask(basic(`ali:${sesame}`)).verdict)
  t.equal(ask(basic(`ali:${sesame}`)).atOnce, 'busy')
  const before = process.threadCpuUsage()
  const whole = process.cpuUsage()
  t.same(new Set(await Promise.all(all)), new Set(['right']))
  t.ok(process.threadCpuUsage(before).user < process.cpuUsage(whole).user / 2)
})

t.test('one client has a few places in the queue', async (t) => {
  const { ask } = open(t)
  const asked = Array.from({ length: 6 }, (_, at) => ask(basic(`ali:${at}`)).verdict)
  t.same(await Promise.all(asked), ['wrong', 'wrong', 'wrong', 'wrong', 'busy', 'busy'])
})

t.test('guessers who fill the queue make room for another client, who goes first', async (t) => {
  const { ask } = open(t)
  const guessers = Array.from({ length: 10 }, (_, at) => `198.51.100.${at}`)
  await Promise.all(guessers.map((client) => ask(basic('ali:first'), client).verdict))
  const order: Verdict[] = []
  const asked = guessers.flatMap((client) =>
    [1, 2, 3, 4].map((at) => ask(basic(`ali:${at}`), client)),
  )
  asked.push(ask(basic(`ali:${sesame}`)))
  await Promise.all(asked.map(async ({ verdict }) => order.push(await verdict)))
  t.same(order, [...Array(9).fill('busy'), 'right', ...Array(31).fill('wrong')])
})

t.test('who waits when the checker is closed is told busy, and it works again', async (t) => {
  const { ask, checker } = open(t)
  const asked = ask(basic(`ali:${sesame}`))
  checker.close()
  t.equal(await asked.verdict, 'busy')
  t.equal(await ask(basic(`ali:${sesame}`)).verdict, 'right')
})
