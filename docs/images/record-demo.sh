#!/bin/sh
# record-demo.sh ADMIN > docs/images/demo.svg
#
# Runs the demo with the program ADMIN (such as target/debug/elastickv-admin), and draws its output as a terminal.
set -eu
output=$(COLUMNS=80 "${1:?pass the path of elastickv-admin}" demo --color never)

printf '$ elastickv-admin demo\n%s\n' "$output" | awk '
function span(style, text) {
    gsub(/&/, "\\&amp;", text)
    gsub(/</, "\\&lt;", text)
    # Browsers collapse normal spaces. This is a no-break space.
    gsub(/ /, "\302\240", text)
    return "<tspan fill=\"" style "\">" text "</tspan>"
}
{ line[NR] = $0 }
END {
    white = "#e6edf3"; grey = "#9198a1"; green = "#7ee787"; blue = "#79c0ff"
    width = 720; height = NR * 19 + 28
    printf "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"%d\" height=\"%d\" viewBox=\"0 0 %d %d\">\n", width, height, width, height
    printf "<rect width=\"%d\" height=\"%d\" rx=\"8\" fill=\"#161b22\"/>\n", width, height
    print "<g font-family=\"monospace\" font-size=\"14\">"
    result = index(line[2], "RESULT")
    for (n = 1; n <= NR; n++) {
        if (n == 1) text = span(white, line[n])
        else if (n == 2) text = span(grey, line[n])
        else if (n == NR) text = span(green, line[n])
        else text = span(blue, substr(line[n], 1, result - 8)) span(grey, substr(line[n], result - 7, 7)) \
            span(white, substr(line[n], result))
        printf "<text x=\"20\" y=\"%d\">%s</text>\n", n * 19 + 10, text
    }
    print "</g>\n</svg>"
}'
