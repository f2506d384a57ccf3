// Tests website certificates against OpenSSL, both its command-line tool and Node's bindings. Each
// side parses the other's certificates.

import { execFileSync } from 'node:child_process'
import { X509Certificate } from 'node:crypto'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { makeP256Key } from '../../../net/secure/crypto.ts'
import { formatPem, parsePem, readDer } from '../../../net/secure/der.ts'
import { makeRequest, makeRoot } from '../../../net/secure/x509.ts'
import { fitsKey, readChain, readKeyedChain } from '../../../net/secure/x509-chain.ts'
import { makeSite } from '../../support/web/site-certificate.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-x509-'))
t.teardown(() => rmSync(directory, { recursive: true, force: true }))

const dayMs = 86_400_000
const nowMs = Date.UTC(2026, 11, 20, 12)
const names = ['shop.example', '*.shop.example', '203.0.113.7', '2001:db8::9']
const root = makeRoot('Skep test')
const site = makeSite({ root, names, nowMs })

function openssl(words: string, files: Record<string, string | Uint8Array> = {}): string {
  for (const [name, data] of Object.entries(files)) writeFileSync(join(directory, name), data)
  return execFileSync('openssl', words.split(' '), {
    cwd: directory,
    encoding: 'utf8',
    stdio: 'pipe',
  })
}

/** Creates a certificate and its key with the openssl command. */
function foreign(newKey: string): { chain: string; key: string } {
  const chain = openssl(
    `req -x509 -newkey ${newKey} -noenc -keyout key.pem -subj /CN=old.example -days 30 -addext subjectAltName=DNS:Shop.Example,email:a@b.example`,
  )
  return { chain, key: readFileSync(join(directory, 'key.pem'), 'utf8') }
}

t.test("a site's certificate passes OpenSSL's strict verification only for its names", (t) => {
  const files = { 'root.pem': root.certificate, 'site.pem': site.chain }
  const verify = (check: string, atMs = nowMs): string =>
    openssl(
      `verify -x509_strict -check_ss_sig -auth_level 2 -purpose sslserver -attime ${atMs / 1000} -CAfile root.pem ${check} site.pem`,
      files,
    )
  t.match(verify('-verify_hostname shop.example'), 'OK')
  t.match(verify('-verify_hostname www.shop.example'), 'OK')
  t.match(verify('-verify_ip 203.0.113.7'), 'OK')
  t.match(verify('-verify_ip 2001:db8::9'), 'OK')
  t.match(
    verify('-verify_hostname shop.example', nowMs - 29 * dayMs),
    'OK',
    'a clock that is 29 days slow is tolerated',
  )
  t.throws(() => verify('-verify_hostname other.example'), /hostname mismatch/)
  t.throws(() => verify('-verify_hostname shop.example', nowMs + 366 * dayMs), /expired/)
  t.end()
})

// These are Apple's requirements for TLS server certificates.
t.test(
  "a site's certificate is for servers, lasts at most 398 days, and has a unique serial",
  (t) => {
    const made = new X509Certificate(site.chain)
    t.same(made.keyUsage, ['1.3.6.1.5.5.7.3.1'])
    t.ok(made.validToDate.getTime() - made.validFromDate.getTime() <= 398 * dayMs)
    t.notOk(made.ca)
    t.ok(made.checkIssued(new X509Certificate(root.certificate)))
    t.not(
      new X509Certificate(makeSite({ root, names, nowMs }).chain).serialNumber,
      made.serialNumber,
    )
    t.end()
  },
)

t.test('validity dates round-trip in 1970, and before and after 2050', (t) => {
  for (const atMs of [0, Date.UTC(2049, 5, 1), Date.UTC(2070, 0, 1)]) {
    const { chain } = makeSite({ root, names, nowMs: atMs })
    const judge = new X509Certificate(chain)
    t.equal(judge.validToDate.getTime(), atMs + 365 * dayMs)
    t.match(readChain(chain), {
      notBeforeMs: judge.validFromDate.getTime(),
      notAfterMs: judge.validToDate.getTime(),
    })
  }
  t.end()
})

t.test('a signing request has a valid signature, an empty subject and all the names', (t) => {
  const key = makeP256Key()
  const files = { 'request.der': makeRequest({ key, names }), 'key.pem': key }
  const text = openssl('req -inform der -in request.der -noout -text -pubkey', files)
  t.match(text, /Subject: *\n/)
  t.match(
    text,
    'DNS:shop.example, DNS:*.shop.example, IP Address:203.0.113.7, IP Address:2001:DB8:0:0:0:0:0:9',
  )
  t.match(text, openssl('pkey -in key.pem -pubout'))
  const [body, , signature] = readDer(readDer(files['request.der'])[0]?.content)
  const signed = { body: body?.whole ?? '', signature: signature?.content.subarray(1) ?? '' }
  t.match(openssl('dgst -sha256 -prverify key.pem -signature signature body', signed), 'OK')
  t.end()
})

t.test('readChain returns the names, and fitsKey detects a matching key', (t) => {
  t.same(readChain(site.chain + root.certificate).names, names)
  t.ok(fitsKey(site))
  t.notOk(fitsKey({ chain: site.chain, key: root.key }))
  t.notOk(fitsKey({ chain: '', key: root.key }))
  t.end()
})

t.test('the renewal ID matches the example in RFC 9773, 4.1', (t) => {
  const keyId = '69:88:5B:6B:87:46:40:41:E1:B3:7B:84:7B:A0:AE:2C:DE:01:C8:D4'
  const chain = openssl(
    `req -x509 -key key.pem -subj /CN=a -set_serial 0x87654321 -addext subjectKeyIdentifier=${keyId} -addext authorityKeyIdentifier=keyid:always`,
    { 'key.pem': site.key },
  )
  t.equal(readChain(chain).renewalId, 'aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE')
  t.equal(readChain(root.certificate).renewalId, undefined)
  t.end()
})

const rsa = foreign('rsa:2048')
const ec = foreign('ec -pkeyopt ec_paramgen_curve:P-384')
const converted = (key: string, how: string): string =>
  openssl(`pkey -in key.pem ${how}`, { 'key.pem': key })

t.test('a chain and its key are accepted in all common file layouts', (t) => {
  const parameters = openssl('ecparam -name secp384r1')
  const cases = [
    ['key last', rsa, rsa.chain + root.certificate + rsa.key],
    ['key first', ec, ec.key + ec.chain + root.certificate],
    ['root first', ec, root.certificate + ec.chain + ec.key],
    ['PKCS #1', rsa, rsa.chain + root.certificate + converted(rsa.key, '-traditional')],
    ['SEC 1', ec, ec.chain + root.certificate + parameters + converted(ec.key, '-traditional')],
    ['of Windows', ec, `\ufeff${ec.chain}${root.certificate}${ec.key}`.replace(/\n/g, '\r\n')],
    ['no line ends between', ec, ec.chain.trim() + root.certificate.trim() + ec.key.trim()],
    ['indented', ec, (ec.chain + root.certificate + ec.key).replace(/^/gm, '  ')],
    ['with remarks', ec, `Bag Attributes\n${ec.chain}subject=x\n${root.certificate}${ec.key}`],
  ] as const
  for (const [name, { chain, key }, text] of cases) {
    const read = readKeyedChain(text)
    t.same(
      [read.chain, read.key, read.names],
      [chain + root.certificate, key, ['shop.example']],
      name,
    )
  }
  t.end()
})

t.test('an unusable chain or key is rejected with a specific message', (t) => {
  const weak = foreign('rsa:1024')
  const locked = '-aes128 -passout pass:secret'
  const cases = [
    ['', /has no certificate: expected PEM data/],
    [ec.key, /has no certificate/],
    [ec.chain, /has no private key/],
    [ec.chain + ec.key + rsa.key, /has 2 private keys/],
    [ec.chain + rsa.key, /belongs to none of its certificates/],
    [ec.chain + converted(ec.key, locked), /encrypted key: remove the passphrase/],
    [rsa.chain + converted(rsa.key, `${locked} -traditional`), /encrypted key/],
    [weak.chain + weak.key, /1024 bits: at least 2048/],
    [ec.chain + openssl('genpkey -algorithm x25519'), /of type x25519/],
    [ec.chain + ec.key.replace(/\n.{64}/, ''), /private key that is damaged/],
    [ec.chain + rsa.chain.slice(0, 300) + ec.key, /damaged certificate at position 2 of the chain/],
    [ec.chain.repeat(11) + ec.key, /11 certificates, but a chain may have at most 10/],
  ] as const
  for (const [text, message] of cases) {
    t.throws(() => readKeyedChain(text), { code: 'invalid-argument', message })
  }
  t.end()
})

t.test('a certificate with one modified byte is parsed or rejected without a crash', (t) => {
  const bytes = parsePem(site.chain)[0]?.bytes ?? new Uint8Array()
  const outcomes = new Set<unknown>()
  for (const [at, byte] of bytes.entries()) {
    try {
      const read = readChain(formatPem('CERTIFICATE', bytes.with(at, byte ^ 0x6b)))
      outcomes.add(read.names.every((name) => /^[!-~]+$/.test(name)))
    } catch (error) {
      outcomes.add((error as { code?: unknown }).code)
    }
  }
  t.same([...outcomes].sort(), ['invalid-argument', true])
  t.end()
})
