// Tests that lone surrogates in JSON are handled as in Go.

import t from 'tap'
import { readJson } from '../../../core/base/json.ts'

t.test('half of a surrogate pair becomes U+FFFD, in values and in keys', async (t) => {
  const rows = [
    { source: '"\\ud800"', want: '\ufffd' },
    { source: '"\\uDFFFa"', want: '\ufffda' },
    { source: '"a\\ud83d\\ude00b"', want: 'a😀b' },
    { source: '"\\ud83d\\ud83d\\ude00"', want: '\ufffd😀' },
    { source: '"\\\\ud800"', want: '\\ud800' },
    { source: '"\\\\\\ud800"', want: '\\\ufffd' },
    { source: '{"\\udc00": ["\\n\\u0041\\ud800"]}', want: { '\ufffd': ['\nA\ufffd'] } },
  ]
  for (const { source, want } of rows) t.same(readJson(source), want, source)
})

t.test('invalid JSON is still rejected', async (t) => {
  for (const source of ['', '{', '"\\ud8"', '"\\ud8x0"', '"\\ud800', 'undefined']) {
    t.throws(() => readJson(source), SyntaxError, source)
  }
})
