// Tests of base64, especially of the rules that are stricter than JavaScript's.

import t from 'tap'
import { decodeBase64, encodeBase64, encodeBase64Url } from '../../../core/base/base64.ts'

t.test('the standard alphabet is padded, and the URL-safe alphabet is not', async (t) => {
  t.equal(encodeBase64(Uint8Array.of(0xfb, 0xff)), '+/8=')
  t.equal(encodeBase64Url(Uint8Array.of(0xfb, 0xff)), '-_8')
})

t.test('decoding ignores line breaks and unused bits', async (t) => {
  t.strictSame(decodeBase64(''), new Uint8Array())
  for (const text of ['+/8=', '+/\r\n8=\n', '+/9=']) {
    t.strictSame(decodeBase64(text), Uint8Array.of(0xfb, 0xff), JSON.stringify(text))
  }
})

t.test('decoding rejects wrong padding and characters outside the alphabet', async (t) => {
  for (const text of [
    'QQ',
    'QQ=',
    'Q===',
    '====',
    'QQ==QQ==',
    'QQ=Q',
    '-_8=',
    'QUJD    ',
    'QUJä',
  ]) {
    t.equal(decodeBase64(text), undefined, text)
  }
})
