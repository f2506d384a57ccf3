// Tests that TLS contexts are reused until their certificates change.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { rootCertificates } from 'node:tls'
import t from 'tap'
import { secureContextFor } from '../../../agent/outbound/registry-hosts.ts'
import { scratchDirectory } from '../../support/scratch.ts'

t.test('hosts share a TLS context only if they trust the same certificates', async (t) => {
  const directory = scratchDirectory(t)
  const contextOf = (host: string, isInsecure = false) =>
    secureContextFor(new URL(`https://${host}`), { directory, isInsecure })
  const first = await contextOf('a.example')
  t.equal(await contextOf('a.example'), first, 'a second attempt parses no certificates')
  t.equal(await contextOf('b.example'), first)
  t.not(await contextOf('a.example', true), first)

  mkdirSync(join(directory, 'a.example'))
  writeFileSync(join(directory, 'a.example/ca.crt'), rootCertificates[0] ?? '')
  t.not(await contextOf('a.example'), first, 'a new file takes effect')
  t.equal(await contextOf('b.example'), first, 'the file does not affect another host')

  for (const certificate of rootCertificates.slice(1, 6)) {
    writeFileSync(join(directory, 'a.example/ca.crt'), certificate)
    await contextOf('a.example')
    t.equal(await contextOf('b.example'), first, 'a full cache keeps a context that is in use')
  }
})
