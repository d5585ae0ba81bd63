# A guest in one boot sector. It writes 1, 2, 3, ... to 64 sectors in turn, and first checks that each still has the number
# from the previous round. It prints each acknowledged number in hex on QEMU's debug console, and "!" if it finds wrong data.
        .code16
        .set SLOTS, 64
        .set BUFFER, 0x8000
        .set CONSOLE, 0xe9

        .globl _start
_start: xor %ax, %ax
        mov %ax, %ds
        mov %dl, drive
        sti

next:   incl number
        mov number, %ax
        and $SLOTS - 1, %ax
        inc %ax
        mov %ax, sector
        cmpl $SLOTS, number
        jbe write
        mov $0x4200, %ax
        call disk
        mov number, %eax
        sub BUFFER, %eax
        cmp $SLOTS, %eax
        jne wrong

write:  mov number, %eax
        mov %eax, BUFFER
        mov $0x4300, %ax
        call disk

        mov number, %edx
        mov $digits, %bx
        mov $8, %cx
digit:  rol $4, %edx
        mov %dl, %al
        and $15, %al
        xlat
        out %al, $CONSOLE
        loop digit
        mov $'\n', %al
        out %al, $CONSOLE
        # The BIOS polls the disk, so a guest without pauses would take a whole processor.
        testb $7, number
        jnz next
        hlt
        jmp next

disk:   mov $packet, %si
        mov drive, %dl
        int $0x13
        jc wrong
        ret

wrong:  mov $'!', %al
        out %al, $CONSOLE
        cli
        hlt

packet: .word 16, 1, BUFFER, 0
sector: .quad 0
number: .long 0
drive:  .byte 0
digits: .ascii "0123456789abcdef"
        .org 510
        .word 0xaa55
