// Reads this machine's trusted CA certificates as text, from the same places as Node's
// `getCACertificates('system')`. That function blocks its thread, and keeps every certificate of every
// file parsed for the life of the process. This takes 4 MB on Debian, which lists each one several times.

import { readdir, readFile, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { codeOf } from '../../core/base/system-faults.ts'

const certificatePattern = /^\uFEFF?-----BEGIN (?:X509 )?CERTIFICATE-----([\w\s+/=]+)-----END /gm

/** Returns Node's CA certificates and the machine's in PEM format, without duplicates. */
export async function readAuthorities(): Promise<readonly string[]> {
  const { getCACertificates } = await import('node:tls')
  const bodies = new Set<string>()
  const add = (text: string): void => {
    for (const [, body = ''] of text.matchAll(certificatePattern))
      bodies.add(Buffer.from(body, 'base64').toString('base64'))
  }
  // For 'default', Node would read the file with the extra certificates on this thread.
  getCACertificates('bundled').forEach(add)
  const { NODE_EXTRA_CA_CERTS: extra } = process.env
  if (extra) add((await readFile(extra, 'utf8').catch(skipUnreadable)) ?? '')
  if (process.platform === 'linux') for await (const text of readTrustStore()) add(text)
  else getCACertificates('system').forEach(add)
  return [...bodies].map(formatCertificate)
}

/** Yields the text of each file once, although most have several names. */
async function* readTrustStore(): AsyncIterable<string> {
  const { SSL_CERT_FILE = '/etc/ssl/cert.pem', SSL_CERT_DIR = '/etc/ssl/certs' } = process.env
  const names = (await readdir(SSL_CERT_DIR).catch(skipUnreadable)) ?? []
  const seen = new Set<string>()
  for (const path of [SSL_CERT_FILE, ...names.map((name) => join(SSL_CERT_DIR, name))]) {
    const stats = await stat(path, { bigint: true }).catch(skipUnreadable)
    if (stats?.isFile() !== true || seen.has(`${stats.dev} ${stats.ino}`)) continue
    seen.add(`${stats.dev} ${stats.ino}`)
    yield (await readFile(path, 'utf8').catch(skipUnreadable)) ?? ''
  }
}

/** The result is kept, so a passing shortage must not leave certificates out. */
function skipUnreadable(error: unknown): undefined {
  if (['EMFILE', 'ENFILE', 'ENOMEM'].includes(codeOf(error) ?? '')) throw error
  return undefined
}

function formatCertificate(body: string): string {
  const lines = body.match(/.{1,64}/g) ?? []
  return ['-----BEGIN CERTIFICATE-----', ...lines, '-----END CERTIFICATE-----', ''].join('\n')
}
