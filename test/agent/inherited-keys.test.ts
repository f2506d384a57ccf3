// Tests that parsers treat a word such as "constructor", which every object inherits, like any other.

import t from 'tap'
import { readLimits } from '../../agent/api/embedded/container-create.ts'
import { parseHostPort } from '../../agent/base/addresses.ts'
import { parseMount } from '../../agent/cli/flags/mount.ts'
import { parseCredentialSpec } from '../../agent/cli/flags/reference.ts'
import { parsePlatform } from '../../agent/containers/images/platform.ts'
import { mergeMappings } from '../../core/compose/merge.ts'

const parsers: Readonly<Record<string, (word: string) => unknown>> = {
  'a host name': parseHostPort,
  'an architecture': parsePlatform,
  'a field of a container update': (word) => readLimits({ [word]: 1 }),
  'a mount option': (word) => parseMount(`type=bind,src=/a,dst=/b,bind-recursive=${word}`, '/'),
  'a credential spec': (word) => parseCredentialSpec(`${word}://a`),
  'a key of an override file': (word) => mergeMappings({}, { [word]: null }, 'service'),
}

for (const [what, parse] of Object.entries(parsers)) {
  t.test(`"constructor" is an ordinary word in ${what}`, async (t) => {
    const outcome = (word: string): string => {
      try {
        return JSON.stringify(parse(word)).replaceAll(word, 'WORD')
      } catch (error) {
        return String(error).replaceAll(word, 'WORD')
      }
    }
    t.equal(outcome('constructor'), outcome('ordinary'))
  })
}
