// Tests that errors from Node and the kernel are described in plain words, with their path or
// address and without their code.

import { readFileSync } from 'node:fs'
import { getSystemErrorMap } from 'node:util'
import t from 'tap'
import { CodedError, reasonOf } from '../../../core/base/error.ts'

/** Matches error codes and system call names, which users should not see. */
const libraryWords = /\bE[A-Z]{3,}|EAI_|ERR_|getaddrinfo|syscall/

t.test('a system error is described with its path or address', async (t) => {
  const rows: readonly [Error, string][] = [
    [
      Object.assign(new Error('getaddrinfo EAI_AGAIN reg.example'), {
        code: 'EAI_AGAIN',
        hostname: 'reg.example',
      }),
      'no DNS server responded (reg.example)',
    ],
    [
      Object.assign(new Error('connect ECONNREFUSED 10.0.0.1:5000'), {
        code: 'ECONNREFUSED',
        address: '10.0.0.1',
        port: 5000,
      }),
      'connection refused (10.0.0.1:5000)',
    ],
    [
      Object.assign(new Error('ENOSPC: no space left on device, write'), { code: 'ENOSPC' }),
      'no space left on the disk',
    ],
    [new CodedError('conflict', 'EAST is taken'), 'EAST is taken'],
    [new Error('the EXPOSE line: unable to read'), 'the EXPOSE line: unable to read'],
  ]
  for (const [error, want] of rows) t.equal(reasonOf(error), want)
  try {
    readFileSync('/no/such/file')
  } catch (error) {
    t.equal(reasonOf(error), 'no such file or directory (/no/such/file)')
  }
})

t.test('no system error message contains its error code', async (t) => {
  for (const [code, text] of getSystemErrorMap().values()) {
    const thrown = [`${code}: ${text}, open '/x'`, `connect ${code} 10.0.0.1:1`, `read ${code}`]
    for (const message of thrown) {
      t.notMatch(reasonOf(Object.assign(new Error(message), { code })), libraryWords)
    }
  }
})
