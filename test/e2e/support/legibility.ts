// Finds readability problems on a web page. The function runs in the browser through `tab.run`, so
// it must be self-contained.

/**
 * Lists each text with a contrast ratio below 4.5:1 (WCAG 2.2, 1.4.3), and each element that
 * scrolls horizontally (1.4.10).
 */
export function findIllegible(): readonly string[] {
  const { document, getComputedStyle } = globalThis
  const channels = (colour: string): number[] => (colour.match(/[\d.]+/g) ?? []).map(Number)
  const luminance = (colour: string): number => {
    const [red = 0, green = 0, blue = 0] = channels(colour).map((channel) => {
      const part = channel / 255
      return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4
    })
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue
  }
  const backgroundOf = (element: Element | null): string => {
    if (element === null) return 'rgb(255, 255, 255)'
    const { backgroundColor } = getComputedStyle(element)
    return channels(backgroundColor)[3] === 0
      ? backgroundOf(element.parentElement)
      : backgroundColor
  }
  const found: string[] = []
  for (const element of document.querySelectorAll('html, body *')) {
    if (!element.checkVisibility() || element.closest('.hide') !== null) continue
    const style = getComputedStyle(element)
    const name = `${element.localName} "${element.textContent?.slice(0, 40)}"`
    const canScroll = element.localName === 'html' || /auto|scroll/.test(style.overflowX)
    if (canScroll && element.scrollWidth > element.clientWidth)
      found.push(`${name} scrolls sideways`)
    if (style.opacity !== '1') found.push(`${name} is translucent`)
    const hasText = [...element.childNodes].some((node) => node.nodeValue?.trim())
    if (!hasText && element.localName !== 'input') continue
    const { color } =
      element.localName === 'input' ? getComputedStyle(element, '::placeholder') : style
    const both = [luminance(color), luminance(backgroundOf(element))]
    const ratio = (Math.max(...both) + 0.05) / (Math.min(...both) + 0.05)
    if (ratio < 4.5) found.push(`${name} has ${ratio.toFixed(2)}:1`)
  }
  return found
}
