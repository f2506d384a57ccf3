// Tests that the agent trusts the same CA certificates as Node's own reader of the trust store.

import { X509Certificate } from 'node:crypto'
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { testAuthority } from '../../support/web/certificates.ts'

const source = new URL('../../../agent/outbound/authorities.ts', import.meta.url)
const script = `import { getCACertificates } from 'node:tls'
  import { readAuthorities } from '${source}'
  const expected = [...getCACertificates('default'), ...getCACertificates('system')]
  console.log(JSON.stringify([await readAuthorities(), expected]))`

const compact = (pem: string): string => pem.replace(/\s/g, '')

async function read(env: NodeJS.ProcessEnv): Promise<{ found: string[]; expected: string[] }> {
  const args = ['--input-type=module', '-e', script]
  const { stdout } = await run(process.execPath, args, { timeoutMs: 60_000, env })
  const [found, expected] = JSON.parse(stdout) as [string[], string[]]
  return { found: found.map(compact).sort(), expected: [...new Set(expected.map(compact))].sort() }
}

/** Returns a distinct certificate. Its signature is wrong, which no reader checks. */
function variant(number: number): string {
  const { raw } = new X509Certificate(testAuthority)
  return new X509Certificate(Buffer.concat([raw.subarray(0, -1), Buffer.of(number)])).toString()
}

t.test("this machine's certificates are found once each", async (t) => {
  const { found, expected } = await read({})
  t.strictSame(found, expected)
})

t.test('the environment names the files, which may have any layout', async (t) => {
  const root = scratchDirectory(t)
  mkdirSync(join(root, 'certs/nested'), { recursive: true })
  const files = {
    bundle: `# A comment\n${variant(0)}\nText\n${variant(1).replaceAll('\n', '\r\n')}`,
    extra: variant(2),
    linked: `\uFEFF${variant(3)}`,
    'certs/old': variant(4).replaceAll('CERTIFICATE', 'X509 CERTIFICATE'),
    'certs/copy': variant(0),
    'certs/restricted': variant(5).replaceAll('CERTIFICATE', 'TRUSTED CERTIFICATE'),
    'certs/nested/unused': variant(6),
    'certs/disabled': `#${variant(7)}`,
  }
  for (const [path, text] of Object.entries(files)) writeFileSync(join(root, path), text)
  symlinkSync('../linked', join(root, 'certs/link'))
  symlinkSync('../missing', join(root, 'certs/dangling'))
  const { found, expected } = await read({
    SSL_CERT_FILE: join(root, 'bundle'),
    SSL_CERT_DIR: join(root, 'certs'),
    NODE_EXTRA_CA_CERTS: join(root, 'extra'),
  })
  t.strictSame(found, expected)
  const trusted = [...Array(8).keys()].filter((number) => found.includes(compact(variant(number))))
  t.strictSame(trusted, [0, 1, 2, 3, 4])
})
