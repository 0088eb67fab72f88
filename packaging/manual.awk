# Turns the output of `bootfabric WORDS --help` into a manual page (man(7)). install.sh sets the variables in ENVIRON.

# Returns text that roff prints as it is. With `bold`, what is between backquotes is bold instead.
function escape(text, bold,    result, at, letter) {
    result = text ~ /^\./ ? "\\&" : ""
    for (at = 1; at <= length(text); at++) {
        letter = substr(text, at, 1)
        if (letter == "`" && bold) {
            is_quoted = !is_quoted
            result = result (is_quoted ? "\\fB" : "\\fR")
        } else {
            result = result (letter in special ? special[letter] : letter)
        }
    }
    return result
}

# Adds a line to the current section.
function add(line) {
    body[section] = body[section] line "\n"
}

# Begins or ends lines that are printed as they are.
function verbatim(wanted) {
    if (wanted != is_verbatim) add(wanted ? ".nf" : ".fi")
    is_verbatim = wanted
}

# Returns a reference to the page of the command with these words.
function page(words) {
    gsub(/ /, "-", words)
    return "\\fB" escape(words) "\\fR(1)"
}

function print_section(name) {
    if (body[name] != "") printf ".SH %s\n%s", name, body[name]
}

BEGIN {
    special["\\"] = "\\e"
    special["-"] = "\\-"
    special["'"] = "\\(aq"
    special["`"] = "\\(ga"
    special["^"] = "\\(ha"
    special["~"] = "\\(ti"
    words = ENVIRON["WORDS"]
    is_verbatim = 0
}

NR == 1 { summary = $0 }

/^ *$/ {
    verbatim(0)
    is_list = 0
    is_new = 1
    next
}

/^(Commands|Arguments|Options):$/ {
    section = toupper(substr($0, 1, length($0) - 1))
    is_list = 1
    is_new = 0
    next
}

# One of several lists of commands.
/^Commands .*:$/ {
    section = "COMMANDS"
    add(".SS " escape(substr($0, 1, length($0) - 1)))
    is_list = 1
    is_new = 0
    next
}

# A command, an argument or an option. Deeper lines continue its text.
is_list {
    line = $0
    sub(/^ +/, "", line)
    if (length($0) - length(line) > 6) {
        add(escape(line, 1))
        next
    }
    gap = index(line "  ", "  ")
    tag = substr(line, 1, gap - 1)
    line = substr(line, gap)
    sub(/^ +/, "", line)
    if (section == "COMMANDS" && tag == "help") next
    add(".TP")
    add(section == "COMMANDS" ? page(words " " tag) : "\\fB" escape(tag) "\\fR")
    if (line != "") add(escape(line, 1))
    next
}

/^Examples?:$/ {
    verbatim(0)
    section = "EXAMPLES"
    is_new = 0
    next
}

is_new || NR == 1 {
    is_new = 0
    if (/^Usage: /) section = "SYNOPSIS"
    else if (section != "EXAMPLES" || !/^ /) section = "DESCRIPTION"
    if (body[section] != "") add(".PP")
}

section == "SYNOPSIS" {
    sub(/^(Usage:)? +/, "")
    if (body[section] != "") add(".br")
    add(escape($0))
    next
}

# Tables and commands are indented or aligned; all else is prose.
{
    verbatim(/^ |  / ? 1 : 0)
    add(escape($0, !is_verbatim) (NR == 1 ? "." : ""))
}

END {
    verbatim(0)
    name = words
    gsub(/ /, "-", name)
    printf ".TH %s 1 %s \"%s\"\n.nh\n.ad l\n", escape(toupper(name)), ENVIRON["DATE"], ENVIRON["VERSION"]
    gsub(/`/, "", summary)
    printf ".SH NAME\n%s \\- %s\n", escape(name), escape(summary)
    print_section("SYNOPSIS")
    print_section("DESCRIPTION")
    print_section("COMMANDS")
    print_section("ARGUMENTS")
    print_section("OPTIONS")
    print_section("EXAMPLES")
    if (name == "bootfabric" || name == "bootfabric-up") {
        print ".SH FILES\n.TP\n.I /var/lib/bootfabric\nKeys and store of the fabric."
        print ".TP\n.I " escape(ENVIRON["SETTINGS"]) "\nSettings of the service \\fBbootfabric\\-up.service\\fR."
    }
    print ".SH SEE ALSO"
    if (sub(/ [^ ]*$/, "", words)) print page(words) "\n.PP"
    print "The guide and the examples:\n.br\n.I " escape(ENVIRON["DOC"])
}
